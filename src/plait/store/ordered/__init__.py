"""The store contract over any database that keeps a list in one order.

Clients append requests ("if these compares hold, write this"). Each client reads the whole list and evaluates
every request on its own copy of the store, so all reach the same result. The price: every client holds all
data, and receives every commit.

log.py          the calls that a driver implements
entries.py      the format of the list
replica.py      the store as a function of the list, without sockets or a clock
pulses.py       renewals of many leases beside the list, likewise
connection.py   a replica that follows a list, for `RemoteStore`

These databases need the list: ZooKeeper has no snapshot over several nodes, NATS no transaction over several
keys, and OVSDB no prefix index. Appending is unconditional, because with compare-and-swap a distant host
could lose every race, and then its lease.
"""
