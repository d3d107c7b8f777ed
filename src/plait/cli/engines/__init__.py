"""Commands for this host's container engines: Docker, podman and CNI."""
