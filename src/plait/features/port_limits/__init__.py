"""Limits of each port's and project's frames, connections and requests; see docs/design/port-limits.md.

agent.py        the parts that a driver gets; finds the ports that hold too much of the connection tracker
tracker.py      the size of the kernel's connection tracker, and the lifetime of closed connections
source_ports.py the warning before SNAT runs out of source ports; meters.py: that before a meter drops
frames.py       rate limits of frames, by eBPF programs on the ports' devices
throttling.py   finds the ports that flood the agent or the resolver, and puts throttled ports into the view
flows.py        the flows and meters of throttled ports; priorities.py: their priorities
fairness.py     the arithmetic of these limits (pure)

Ports within their limits have no flow or meter for this.
"""
