"""REST: requests become orders for operations, and results become responses."""
