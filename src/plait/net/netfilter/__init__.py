"""Plait's own tables in nftables, and the connection tracker. `net/firewall` has the operator's rules."""
