"""Routers and floating IPs.

plugin.py     Neutron's router API: its database does the work, and changes are reported to `sync`
router.py     the kind of routers, with their interfaces, routes and external gateway
floating.py   the kind of floating IPs
"""
