"""Containers and their networks, as container engines have them."""
