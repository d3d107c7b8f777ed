"""Compose applications, their volumes, and the hosts that have their data."""
