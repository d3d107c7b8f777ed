"""The host's own firewall, which is its operator's. The agent, the doctor and the move share this model.

listing        the chains of iptables and nftables, read from their tools
legacy         detects changes of iptables-legacy
matches        one rule: its conditions for a packet, and its verdict (pure)
address_lists  the few rules of a long chain that may concern a packet (pure)
rules          the rules of a chain that may decide about a packet (pure)

These pure modules draw the conclusions:

openings       a port or device of the host to allow, and the commands of each firewall that allow it
forward_rules  the rules that Plait adds to a forward chain, and their place
closures       the egress and the published ports that the operator's rules block
moves          the rules that would decide differently about a network after its move to Plait
mentions       the rules that name a bridge, and that are not shown to hold after that move
docker_rules   Docker's own rules, and those that depend on their place beside its NAT
docker_user    the rules in DOCKER-USER that miss Plait's containers

`doctor/firewall.py` declares the openings, and `host_uplink/firewalls.py` writes the forward rules.
"""
