"""The host's own firewall, which belongs to its operator. `doctor/firewall.py` declares what it must allow.

listing   the chains of iptables and nftables, read from their tools
rules     the rule of these chains that drops a packet (pure)
openings  a port or device to allow, and the commands of each firewall that allow it (pure)

The rules for packets that the host forwards are in `host_uplink/firewalls.py`.
"""
