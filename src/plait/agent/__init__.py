"""The agent: one process per host, with one root task group. The pure layers make the decisions.

feeds/   store, reach planes --+                            +--> switch/       flows, bridge, ports, tunnels
                               +--> engine.py: the view, ---+--> report/       status, reach, the host itself
switch/  OVSDB: ports, peers --+    compiled into flows     +--> last_view.py  the state cache

part.py   the interface that all parts have; machine.py: those that only a local switch has
wiring/   all parts joined: those that work from anywhere, and those that need the host's own machine
punts/    packets that the switch hands over, and the agent's answers
health/   checks of this host's backends
api/      the agent's socket: what `plait status`, `plait flows` and others ask for
options/  every option, with its default; preflight.py checks what they name
"""
