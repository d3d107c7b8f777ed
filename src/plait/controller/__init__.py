"""`plait controller`: one process drives the switches of many hosts that have no agent.

    hosts call by TLS --> listener.py --callers--> membership.py <--> store: controllers, claims
                               |                           | assignment.py
                               +--------lines--------> driven_host.py: a `Driver` for each claim

controller.py      the process
certificates.py    the pool's CA and certificates; enrolment.py gives one to a host
scripts.py         the scripts by which a server joins and leaves
remote_switch.py   a driver's access to its switch: roles and locks, and the host's state cache in OVSDB
targets.py         which controllers a switch connects to; switch_targets.py writes that into its OVSDB
docker/            Docker, by a relay on the host
"""
