"""Hosts in network namespaces, each with its own Open vSwitch and agent: for the demo, tests and benchmarks.

lab.py is the whole lab; host.py, endpoint.py and outside.py are its parts, and demo/ is `make demo`.
rights.py decides where a command runs, and user_namespace.py lets it run without root. Code that only tests
and benchmarks use is in `tests/support`.
"""
