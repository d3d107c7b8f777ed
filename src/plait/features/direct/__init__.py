"""The transport `direct`: packets cross the underlay with rewritten addresses, and without a tunnel.

flows.py      the flows of hosts with an address for each endpoint, or with a number for each connection
priorities.py the priorities of these flows
agent.py      the parts that a driver gets: this host on its link, and the packets that number a connection
probes.py     the probes between ranges, and the fallback to the tunnel
numbering.py  the messages that number a connection, and their state machine

The parts need only OpenFlow. The records are in `model/`, because a host's own record has its link.

With an address for each endpoint:

- Both addresses are replaced. If the sender's address stayed, routers that check sources would drop the
  packet, firewalls would see no replies, and the receiver could not tell tenants apart.
- The tunnel stays. A packet goes direct only if the other host can restore it from its two addresses. All
  else takes VXLAN, so no feature needs a second implementation, and hosts without ranges can take part.
- A path that fails its probes takes the tunnel. A probe crosses in both directions, so both hosts reach the
  same verdict without the store. The state cache keeps it over a restart.
- Hosts number their own endpoints (`model/view/direct.py`), so the store allocates nothing.
- The receiver must know the sender, so a packet that overtakes its sender's announcement is dropped.

With a number for each connection:

- The number is the destination port, because a NAT changes the source port. Pings get no number, because
  Open vSwitch can neither match nor write their identifier.
- The client's host chooses the number, and the agents agree on it by packets while the first packet waits.
  Two hosts can't share one address.
"""
