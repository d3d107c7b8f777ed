"""The part of all entities that one host needs, and what the host derives from it. Pure."""
