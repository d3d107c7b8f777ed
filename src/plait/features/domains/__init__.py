"""Egress rules by DNS name: the addresses that a host has learned for the domains of rules.

    query --> the resolver holds the answer --> agent.py --> the view --> flows.py --> confirmed --> answer

agent.py          learns addresses from the resolver's requests, and removes them when they expire
view.py           a learned address, which never enters the store; the addresses that are Plait's own
own_addresses.py  follows the latter, and reports this host's to the others
flows.py          the addresses as clauses of the rules' conjunctions (`apps/security_groups.py`)
connections.py    the addresses that open connections use
bypass.py         the ports that ask other DNS servers, for `plait status`
options.py        how long an address outlasts its TTL

The core has `Rule.domain` (`security/domains.py`), and `features/dns` refuses the names that no rule allows.
"""
