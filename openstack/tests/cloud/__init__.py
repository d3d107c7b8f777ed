"""A small cloud for tests: Neutron's API with its database, and hosts of a lab.

cloud.py      the whole; the others are its parts
database.py   MariaDB
tables.py     its empty tables
neutron.py    Neutron's API servers, configured as the documentation says
ovn.py        options for the same on OVN
keystone.py   users
nova.py       receives what Neutron reports to Nova, and has the metadata of machines
machine.py    a virtual machine as the network sees it, and how Nova plugs it in
daemons.py    other services, and RabbitMQ
commands.py   the command `openstack`

All listen on sockets in the lab's folder or on loopback. All processes are in the lab's journal, which ends
them, also after a crash.
"""
