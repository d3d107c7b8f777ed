"""Routers, external networks and uplinks."""
