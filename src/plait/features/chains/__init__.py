"""Service chains: packets between two sets of security groups pass through functions, such as firewalls.

model.py       the stored types; records.py: their keys
intent.py      creating, changing and deleting functions and chains
states.py      the health of members, functions and chains, from the store
view.py        the chains that concern a host
flows.py       a packet's path from function to function, into and out of each member
priorities.py  the priorities of these flows
agent.py       the agent's parts, with the bridges of outside applications; probes.py: health probes
fields.py      the fields that operations.py (commands, REST) and manifest.py share
diagnose.py    chains in events, `plait why` and traces
"""
