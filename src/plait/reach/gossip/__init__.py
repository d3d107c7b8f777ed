"""The plane "gossip": hosts exchange the live members and the locations of endpoints, without the store.

    log.py         one host's records on one topic, by versions
    authors.py     signatures of logs
    topic.py       all logs on a topic, and sums by which two hosts find their differences
    members.py     the cluster's members, by the cards that hosts write of themselves
    knowledge.py   all of the above together: a host's own logs, and those of others
    detector.py    failure detection: SWIM with Lifeguard
    exchange.py    comparing two hosts' logs, and sending the missing changes
    unreachable.py unreachable members that may return
    outbox.py      messages, joined into packets; logs with recent changes
    node.py        one host, all of the above joined: bytes and time in, packets and events out
    shell.py       the same with sockets (net/transport/gossip.py) and a clock
    key_ring.py    the keys that encrypt packets, in the store and on disk
    identity.py    the key by which this host signs
    liveness.py    the live hosts, by leases and by gossip
    stores.py      the stores that hosts follow, which differ in a split cluster
    plane.py       the `Reach` protocol on top of it

Up to node.py everything is pure: no sockets, no clock; randomness is injected. So thousands of hosts can be
simulated in one process (`tests/support/gossip`).
"""
