"""Records that the agent writes under its host's name.

ports.py        the state of each port, which port_state.py judges: to other hosts, then to the store
own_records.py  the rules by which these states, and the health of backends, get into the store
presence.py     the host itself, alive under a lease; hosts.py has its addresses, and others' deaths
containers.py   the records that `plait ps` lists
snat_addresses.py  the host's SNAT addresses on external networks
"""
