"""Docker's swarm. docs/design/swarm.md explains who owns which state.

catalog         the swarm's networks and services, which managers copy to the store for all nodes
survey          what a manager's Docker shows: the catalog, the addresses in use, and all that waits
allocator       answers the leader's requests for pools and addresses
catalog_writer  writes the catalog, and makes the swarm repeat an allocation that has failed
node            keeps the plugin enabled, and holds the swarm's networks on every node
services        a load balancer at each virtual address
setup           `plait docker swarm`, which installs the plugin
"""
