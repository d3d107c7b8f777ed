"""Frontends: the parts of the agent that turn the calls of container engines into intent, and answer them.

    attachments     endpoints of this host, plugged into networks and removed: all other frontends use it
    plugging        the same for any program, by the agent's socket
    host_networks   the host itself in networks, so that its own programs reach the endpoints there
    cni/            podman, containerd, Kubernetes
    docker/         Docker
    connectivity/   endpoints and checks of `plait connectivity-test`
    http            HTTP by unix sockets, which engines use

A frontend writes intent, waits until the port is up, and answers. It stores no state of its own: after a
crash of the engine or the agent, it finds the leftovers in the store and on the host.
"""
