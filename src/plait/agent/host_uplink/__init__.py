"""This host's end of the host uplink (`model/routing/host_uplink.py`, `net/host_uplink`).

desired       the view --> what the host is to have
kernel        that state --> the link, nftables and forwarding
firewall      the host's own firewall --> Plait's rules in it, and warnings
missed_rules  the operator's firewall rules --> warnings
hidden_targets the published services that those rules would block at their containers
closed_ports  the published ports that a host's first host uplink must not open
ports         published ports --> the process that holds them
machine       the task that drives all this by an order, and follows other programs' changes
orders        what it is sent, and what it reports
uplink        the driver's part: the view --> orders, and reports --> the switch, faults and frontends
"""
