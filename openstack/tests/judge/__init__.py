"""ML2/OVN as the judge: two clouds get the same requests, and the same packets must pass and fail in both.

layout.py        a cloud as a value: Neutron's objects, the addresses of machines, and the probes
random_cloud.py  the layout of a seed
paired_cloud.py  one layout with every kind of client and of external target
changes.py       the changes of that layout
backends.py      the steps that differ between the sides: load balancers and gateway hosts
connections.py   connections that stay open across a change
side.py          one of the two clouds: changes it from one layout to the next
probes.py        sends all probes at once
judge.py         compares both sides
differences.py   the differences that the documentation names
paths.py         the way of a packet through the routers, for those differences
rules.py         judges the packets that OVN loses in a lab
checker.py       `plait-neutron sync --check` in a process that stays
tuning.py        makes the API servers faster

Both clouds stay up for all tests, and each layout is reached from the one before by the fewest requests.
"""
