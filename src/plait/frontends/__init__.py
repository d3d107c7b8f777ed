"""Frontends: the parts of the agent that attach this host's endpoints at the request of another program.

The frontends. Docker's is large, so it has the package `plait.docker`, which builds on this one.
    podman/           podman's network plugin
    cni/              the CNI plugin, for podman, containerd and Kubernetes
    plugging          `plait port plug`, and any program that uses the agent's socket
    host_networks     the host itself in networks, so that its own programs reach the endpoints there
    connectivity/     the endpoints and checks of `plait connectivity-test`

The code that they share
    engines/          networks, labels and services of containers, for Docker, podman and CNI
    attachments       plugs an endpoint into a network, and removes it
    attachment_spec   the request for an attachment, and its result
    endpoint_config   the addresses and routes of an endpoint's interface
    former_addresses  the addresses of removed ports
    publishing        a container's published ports

A frontend creates a port, waits until it is up, and replies. The host owns the ports of its containers, and
writes them to the store afterwards (`agent/replica`). The ports of virtual machines and pods are intent.
"""
