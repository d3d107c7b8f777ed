"""`plait docker adopt` replaces Docker's bridges under running containers. See docs/design/adoption.md.

The command plans, and changes nothing:

adopting            reads the facts, plans, and hands the steps to the agent
facts               the state of this host and of the cluster
planner             the steps for a selection of networks
project_planner     the steps for the networks in the files of a Compose project
updating            asks Compose for a network, for `--update`
changes             a network as the files of its Compose project define it now
plan                steps, obstacles and warnings
checks              settings of Docker's that a replacement would lose
firewall            rules that would decide differently
host_settings       all else on the host that depends on a bridge
container_settings  routes, addresses, rules and sockets inside containers
shown_ports         containers that depend on the ports in `docker ps`
confined            the limits of a confined host

The agent takes the steps:

records      the networks that Docker is to have
keeper       answers the command, and keeps Docker equal to the records
members      a network's containers, with their settings
swap         replaces one network under its containers
uses         the reasons to restore a removed network

Afterwards it reports how a network differs from a bridge:

conditions     missing ports, lost aliases, and networks without containers
definitions    the edits in a project's files that no command has read
fingerprints   the digest of a network's text in these files
"""
