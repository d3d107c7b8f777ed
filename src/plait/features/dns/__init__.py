"""DNS for endpoints. The agent derives entries from its view; a process of its own stores them and
answers, so that neither disturbs the other. For Docker's containers, see `docs/design/container-names.md`.

agent:       agent.py       the parts that a driver gets, and the resolver of a host without an agent
             feed.py        the view as entries
             lookups.py     on-demand lookups for queries
             hooks.py       outside names for rules with domains, and for observers
             supervisor.py  keeps one resolver running, and feeds it; launcher.py starts it
             interception.py  redirects the queries of Docker's containers to it
             guards.py      keeps confined containers from Docker's resolver; docker_daemon.py finds them
process:     process.py     the resolver, and its connection to the agent; __main__.py starts it
             servers.py     endpoints' queries, over UDP and TCP
             sandbox_servers.py  the redirected queries; docker_relay.py passes some on to Docker
             outputs.py     queries to upstream servers, and late answers
all:         resolver/      every decision (pure)
"""
