"""Plait for Docker. CONTRIBUTING.md has a reading path through `docker run`, an adoption and a move.

parts.py     constructs the parts of driver/ and containers/
driver/      answers Docker's calls for networks, addresses and endpoints
containers/  follows Docker's containers, whose names and labels take effect
adoption/    replaces Docker's bridges under running containers, and restores them
compose/     moves the services of a Compose project between hosts
deploy/      deploys a Compose project on this host, judges it, and rolls it back
swarm/       follows a swarm's networks and services, and gives its tasks their addresses
traefik/     gives Traefik the routes of all hosts

`net/docker` is the client of Docker's API, and `frontends/engines` has the parts that podman shares.
"""
