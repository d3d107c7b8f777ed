"""The transport `direct`: packets cross the underlay with rewritten addresses, and without a tunnel.

flows.py             the flows of hosts with an address for each endpoint
connection_flows.py  the flows of hosts with one address, where each connection has a number
agent.py             the parts that a driver gets, and this host on its link
connections.py       the packets and messages that number a connection
numbering.py         their state machine; messages.py: their encoding

The parts need only OpenFlow. The records are in `model/`, because a host's own record has its link.
"""
