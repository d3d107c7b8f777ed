"""Feeds of the view: this host's ports, and the objects that they need, from the store and the reach planes.

intent.py       prefixes followed in the store (prefixes.py), one for each source (sources.py)
reach.py        where endpoints of this host's networks live
known_store.py  the store, as long as it is the one that the last view came from
"""
