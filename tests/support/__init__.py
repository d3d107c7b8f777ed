"""Additions to `plait.lab` that only tests and benchmarks use. They are not part of the wheel.

scenery.py   a large cluster that exists only in the store
daemons/     the API server, GoBGP, FRR and OVN
gossip/      histories of gossip in virtual time
traffic/     load generation, and analysis of captured tunnel traffic
"""
