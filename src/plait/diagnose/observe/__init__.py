"""Questions about real packets, which all hosts answer through the store (`agent/observe/`).

inquiry.py     a question under a lease, the hosts' reports, and the hosts that give none
selectors.py   the ends that a user names, as ids and prefixes
naming.py      ids in reports as names, of one project only
live.py        the path of one real packet and of its answer
"""
