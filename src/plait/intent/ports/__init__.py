"""Ports: their settings, how they are created, changed and deleted, and when they are up."""
