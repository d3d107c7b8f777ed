"""Questions that change nothing: `plait why`, `plait trace` and `plait status`, answered from the store.

question.py      the ports, routers and security groups that a question is about
connection.py    would a connection come about? Judged by policy and routes, without a packet
                 (from_outside.py, to_outside.py, service.py: the parts of its path)
border_faults.py the faults that explain a connection with a foreign machine
path.py          a packet's path through the flows of each host that it passes
tracing.py       the packets of a trace, one after the other
why.py, trace.py, status.py
                 the answers, as commands show them
problems.py      the problems of ports, services and published ports, for the verdict in status.py
applications.py  those of Compose projects; idle_services.py has their notices
pool.py          the notices about controllers, and about the features that their hosts lack
mtus.py          the MTU of a network that asks for more than the hosts carry
connectivity/    the exception: `plait connectivity-test` creates endpoints, and removes them
bundle/          an archive for support, and answers from it
who/             all senders that may reach a port
live/            all objects in memory, and their changes as events: `plait events`, and the web UI
"""
