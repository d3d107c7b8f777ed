"""Frontends: the parts of the agent that turn the calls of container engines into intent, and answer them.

    attachments     endpoints of this host, plugged into networks and removed: all other frontends use it
    plugging        the same for any program, by the agent's socket
    host_networks   the host itself in networks, so that its own programs reach the endpoints there
    cni/            podman, containerd, Kubernetes
    connectivity/   endpoints and checks of `plait connectivity-test`

A frontend creates a port, waits until it is up, and answers. The ports of containers are facts of the host,
which the store learns afterwards (`agent/replica`). Those of virtual machines and pods are intent.
"""
