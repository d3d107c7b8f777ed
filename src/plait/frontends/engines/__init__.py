"""Networks and containers as Docker and podman have them in common.

options       options of `network create -o`
provisioning  the network in Plait for an engine's network, with its prefixes and routers
kept_networks a network that an operator has built on, and that survives `docker compose down`
identity      who a container is, and which of its labels are its image's
spared        containers that keep their images' labels after the upgrade, until their next start
labels        settings in a container's labels
containers    the record of a container, and the plan that follows from it
reconciler    puts plans in force; backends: their services
work_queue    runs and repeats all work on containers, and holds their problems
attaching     a container of podman or CNI, in one call; foreign_interfaces: its other networks
listing       their records for `plait ps`
serving       services and published ports in the store; a service after its containers are gone
label_needs   the host's report of the names in its labels, without which their services and groups end
"""
