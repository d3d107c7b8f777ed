"""The parts that serve one host, wired together.

driver.py       the parts that work from anywhere, by the store, OVSDB and OpenFlow
recall.py       the view with its store, restored from the state cache
planes.py       the reach planes, as configured
machine.py      the interface between a driver and the host's machine
own_machine.py  the parts that need that machine: its kernel, its namespaces, the switch's control socket
"""
