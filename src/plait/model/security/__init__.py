"""Security groups, and their verdict on a connection."""
