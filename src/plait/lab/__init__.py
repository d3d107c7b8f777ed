"""Hosts in network namespaces, each with its own Open vSwitch and agent: for the demo, tests and benchmarks.

lab.py is the whole lab; host.py, endpoint.py and outside.py are its parts, and demo/ is `make demo`. Code
that only tests and benchmarks use is in `tests/support`.
"""
