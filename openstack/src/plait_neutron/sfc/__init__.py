"""networking-sfc on Plait's service chains. Only the service plugin `plait-sfc` imports this package.

plugin.py   refuses what Plait can't steer, and reports changes
groups.py   port pair groups, which are functions
chains.py   port chains with their flow classifiers
"""
