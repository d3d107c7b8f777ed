"""Docker's plugin for networks and addresses.

protocol        calls and answers of Docker's plugin protocol, as types
plugin          answers the calls
networks        the network in Plait behind each Docker network of this host, and Docker's address pools
starting        the container that is starting
endpoints       a container's endpoint is an attachment of this host
promises        endpoints that have addresses, but no port yet
routes          the routes that an endpoint gives its container
bindings        the ports of the host that `docker run -p` asks for
published       those ports, published by the container's gateways
package         the plugin for swarms
"""
