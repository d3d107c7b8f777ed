"""How a host joins, finds its managers and leaves, and the manager's service that admits it."""
