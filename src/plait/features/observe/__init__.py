"""`plait observe` and `plait trace --live`: questions about real packets, which hosts answer.

commands:   operations.py  `plait observe`; rows.py has the answers of both commands
            inquiry.py     a question under a lease, the hosts' reports, and the names of the ids in both
            live.py        the path of one real packet and of its answer
each host:  agent.py       questions from the store into the view, and reports back into the store
            watch.py       the state of one observation: its causes, samples, drops and next report
            names.py       the DNS names of outside addresses, and refused queries
            sockets.py     the connections that containers have open when a recording begins
            packets.py     a tapped packet as a sample, and the real packet of a live trace

Taps rewrite the flows of all apps, so they belong to the compiler (`apps/taps.py`, `apps/observing.py`).

Open vSwitch's IPFIX sampling is not used, because it needs a collector with an open port and only estimates
its counts.
"""
