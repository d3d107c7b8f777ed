"""The agent's socket (calls.py) and its built-in calls. Frontends add their own calls."""
