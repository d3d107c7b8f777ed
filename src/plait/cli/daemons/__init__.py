"""Commands that run the agent, the controller and the API server, and show their configuration."""
