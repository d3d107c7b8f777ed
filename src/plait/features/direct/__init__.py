"""The transport `direct`: packets cross the underlay with rewritten addresses, and without a tunnel.

flows.py      the flows of hosts with an address for each endpoint, or with a number for each connection
agent.py      the parts that a driver gets: this host on its link, and the packets that number a connection
probes.py     the probes between ranges, and the fallback to the tunnel
numbering.py  the messages that number a connection, and their state machine

The parts need only OpenFlow. The records are in `model/`, because a host's own record has its link.
"""
