"""The kernel's side of the host uplink; `model/routing/host_uplink.py` has the idea.

link        the veth pair between the switch and the host, with its addresses and routes
forwarding  IP forwarding, switched on without cutting the host off or making it a router for others
ruleset     the table of nftables that translates and guards, as text
firewalls   Plait's rules in other programs' firewalls
docker_dns  the DNS server for Docker's containers that can't reach Plait's resolver
relay       the process that holds published ports, and relays clients that NAT can't serve

Calls block: use a thread.
"""
