"""The resolver of this host: a process of its own, and the agent's side of it.

agent:      entries.py      the view as entries
            supervisor.py  one resolver runs, and knows them
resolver:   process.py      `plait resolver`, put together
            udp.py          endpoints' queries over UDP
            tcp.py          and over TCP
            upstream_sockets.py     queries to upstream servers
            agent_link.py   records from the agent
"""
