"""Docker's networks are Plait's: a plugin for networks and addresses, and a client that follows containers.

protocol        calls and answers of Docker's plugin protocol, as types
plugin          answers the calls
networks        the network in Plait behind each Docker network of this host, and Docker's address pools
endpoints       a container's endpoint is an attachment of this host
routes          the routes that an endpoint gives its container
published       `docker run -p`
swarm           addresses that a swarm's managers give, and services at their virtual addresses
package         the plugin for swarms

engine          the Docker Engine API: containers and events, as types
activation      Docker's socket, which is not used while a connection would start Docker
containers      follows Docker's events, and inspects containers
leftovers       endpoints and networks that Docker has lost in a crash
describing      an inspected container as the record that all engines share
dns_servers     containers with DNS servers of their own
moved           the guard that refuses an application's services of other hosts
successors      the adopted networks of a project that an earlier release has split
service_labels  labels of a swarm's services, for the hosts of their tasks
roster          containers until they are removed: their groups, addresses and services
starting        the container that is starting
refused         starts that have failed, and their repetition
"""
