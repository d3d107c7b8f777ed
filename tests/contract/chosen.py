"""The databases that this run tests, besides SQLite."""

import os

CHOSEN = os.environ.get("PLAIT_DATABASES", "").split()
"""Set by `make databases`, which installs their servers."""

BESIDES_ETCD = [kind for kind in CHOSEN if kind != "etcd"]

QUICK = ["redis", "ovsdb"]
"""Servers that start at once, one of each family of drivers: `make ci` runs the contract with them."""
