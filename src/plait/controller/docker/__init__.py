"""Docker on a host without an agent: the agent's frontend runs in the controller, and a relay on the host.

    Docker --plugin calls--> relay.py --TLS--> remote_docker.py --> docker --> store
    Docker, links <--------- relay.py <------- remote_docker.py <-- questions, veths

channel.py           calls in both directions on the relay's connection
host_uplink.py       both ends of the host uplink's orders and reports
other_containers.py  DNS for the containers outside Plait's networks
outside_names.py     both ends of the queries to the host's own DNS servers
saved_containers.py  a starting container and fixed addresses, from Docker's files
"""
