"""The agent: one process per host, with one root task group. The pure layers make the decisions.

feeds/   store, reach planes --+                            +--> switch/       flows, bridge, ports, tunnels
                               +--> engine.py: the view, ---+--> report/       status, reach, the host itself
switch/  OVSDB: ports, peers --+    compiled into flows     +--> state_cache.py

agent.py  the process, with the parts that need the host's own machine
driver.py the parts that work from anywhere, joined; part.py has their interface
planes.py the reach planes, as configured
remote_dns.py  the DNS servers of a host on another machine
punts/    packets that the switch hands over, and the agent's answers
machines/ the taps and migrations of virtual machines
health/   checks of this host's backends
api/      the agent's socket: what `plait status`, `plait flows` and others ask for
options/  every option, with its default; preflight.py checks what they name
"""
