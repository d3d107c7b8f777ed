"""The one client of the Docker Engine API, for the agent and for commands.

engine          the requests
api_version     the version that they name
containers      a container, as it is inspected and as it is listed
saved           a container, as Docker's files have it
default_routes  a container's gateways, as the kernel has them
logs            a container's log
networks        a network
swarm           a swarm's nodes, services and tasks; plugins
objects         the other answers: the installation, images, events
settings        dockerd's settings that the API does not show
dockerd         the running dockerd and its files
activation      Docker's socket, which is not used while a connection would start Docker
selection       the rule for which Docker a command uses

Source: Docker Engine API, 1.41 to 1.51.
"""
