"""HTTP clients, and the agent's server."""
