"""The parts that serve one host, wired together.

driver.py       the parts that work from anywhere, by the store, OVSDB and OpenFlow
recall.py       the view with its store, restored from the state cache
planes.py       the reach planes, as configured
hosts.py        the other hosts, followed by their leases and by echoes
own_machine.py  the parts that need the host's machine: its kernel, namespaces and control sockets
"""
