"""Port mirroring: copies of the packets of ports, for another port or for a collector outside of Plait.

model.py       the stored types; records.py: their keys
intent.py      creating, changing and deleting mirrors
view.py        the mirrors that concern a host; flows.py: their flows; agent.py: the fast path
fields.py      the fields that operations.py (commands, REST) and manifest.py share
diagnose.py    mirrors in events and traces
"""
