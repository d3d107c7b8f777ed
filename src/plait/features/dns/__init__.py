"""DNS for endpoints. The agent derives entries from its view; a process of its own (`plait resolver`) stores
them and answers, so that neither disturbs the other.

agent:       agent.py       the parts that a driver gets, and the resolver of a host without an agent
             feed.py        the view as entries
             lookups.py     on-demand lookups for queries
             hooks.py       outside names for rules with domains, and for observers
             supervisor.py  keeps one resolver running, and feeds it; launcher.py starts it
process:     process.py     `plait resolver`, and its connection to the agent
             servers.py     endpoints' queries, over UDP and TCP
             outputs.py     queries to upstream servers, and late answers
all:         resolver/      every decision (pure)
"""
