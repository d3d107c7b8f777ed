"""The client of the Docker Engine API."""
