"""`plait doctor`: checks of this host and of the cluster, each finding with its remedy.

examination.py   the list of checks; `examine` and `repair` run them
clock_probes.py  a member's comparison of its clock with another host's, for `plait status`
self_checks.py   the checks that an agent repeats, for `plait status`
facts.py         the answers of store, agent, switch and tools, any of which may be missing; findings
probes.py        real packets through the tunnels to other hosts
firewall.py      the ports that must be open, and the rule of this host that may drop a packet
fault_catalogue.py  all kinds of faults, also those of the agent and of features
checks/          one file for each subject

Rule 1: only `repair` changes anything.
Rule 2: a finding rests on evidence: a setting that breaks something, or a packet that was lost.
Rule 3: a check that lacks its facts is reported as skipped, never as passed.
"""
