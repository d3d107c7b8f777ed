"""Networks and containers as Docker and podman have them in common.

options       options of `network create -o`
provisioning  the network in Plait for an engine's network, with its prefixes and routers
labels        settings in a container's labels
podman        labels of podman's containers, which its plugins don't get; bolt: its older database
serving       a container's names, groups, service and published ports; its service after it is gone
"""
