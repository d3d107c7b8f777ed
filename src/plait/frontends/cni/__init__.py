"""The CNI plugin: how podman, containerd and Kubernetes plug containers in.

    runtime --environment, JSON--> plait-cni --as it is--> the agent's socket: calls.py
                                                              request.py: what is asked for
                                                              attachments: done

The executable thinks nothing, since it starts with every container. request.py is pure.

The executable is written in Python and starts in 13 ms; a C program would need a package for each
architecture.
Source: https://github.com/containernetworking/cni/blob/spec-v1.1.0/SPEC.md, and CONVENTIONS.md beside it.
"""
