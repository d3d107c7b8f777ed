"""Compose projects: reading their networks, and the override file that moves them to Plait."""
