"""podman's network plugin, and the facts that podman passes to no plugin.

netavark          the plugin, by which podman plugs containers in
networks          podman's networks, whose removal it does not report
container_config  labels and DNS servers of containers, from podman's database
bolt              the format of its older database
own_servers       a container's own DNS servers
"""
