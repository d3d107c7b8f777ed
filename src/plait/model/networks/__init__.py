"""Addresses, names and settings of networks and their ports."""
