"""DNS for endpoints. The agent derives entries from its view; a process of its own (`plait resolver`) stores
them and answers, so that neither disturbs the other.

agent:       agent.py       the parts that a driver gets
             feed.py        the view as entries, and on-demand lookups for queries
             supervisor.py  keeps one resolver running, and feeds it; launcher.py starts it
process:     process.py     `plait resolver`, put together
             udp.py, tcp.py endpoints' queries
             outputs.py     queries to upstream servers, and late answers
             agent_link.py  records from the agent
controller:  in_process.py  the resolver of a host without an agent
all:         resolver/      every decision (pure)
"""
