"""The connections between hosts, which carry the packets of endpoints."""
