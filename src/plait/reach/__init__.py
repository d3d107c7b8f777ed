"""Reach: the locations of endpoints. `api.py` is the contract; the other files implement the planes."""
