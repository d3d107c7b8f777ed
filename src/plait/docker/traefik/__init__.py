"""The routes of all hosts' labelled containers, for Traefik's HTTP provider.

    labels --> the host's report --> store --> replica --+
    a ready container's alias --> reach plane --> view --+--> 127.0.0.1:PORT inside Traefik's container

    options.py      the options that Traefik's labels can set, and their first versions
    decoding.py     labels as a tree of checked options
    routes.py       a container's routers and services, and the configuration of all containers
    settings.py     reads the settings of a running Traefik
    constraints.py  its expression that selects containers
    selection.py    the containers that it gets
    provider.py     the agent's part, which writes the report and answers Traefik

`docs/design/traefik.md` has the reasons and the hard cases.
"""
