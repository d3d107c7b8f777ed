"""Hosts in network namespaces, each with its own Open vSwitch and agent: for the demo, tests and benchmarks.

lab.py       the whole lab; host.py, endpoint.py and outside.py are its parts

traffic/     packet generators, counters and captures
daemons/     Docker and etcd
databases/   the servers of the other store drivers
demo/        `make demo`

Code that only tests and benchmarks use is in `tests/support`.
"""
