"""Servers that tests start in a lab or beside it: the API server, GoBGP, FRR and OVN."""
