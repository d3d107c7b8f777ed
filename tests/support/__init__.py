"""Additions to `plait.lab` that only tests and benchmarks use. They are not part of the wheel.

scenery.py   a large cluster that exists only in the store
outside.py   further machines on the physical network
daemons/     the API server, etcd and other databases, GoBGP, FRR and OVN
gossip/      histories of gossip in virtual time
traffic/     crafted frames, load generation, captures and their analysis
"""
