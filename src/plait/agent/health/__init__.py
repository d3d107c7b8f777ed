"""Health checks of this host's backends: targets.py --> checks.py --probing.py--> verdicts.py --> store.

echoes.py probes the switches of other hosts: for hosts.py, which finds lost ones, and unattended.py, which
keeps those without an agent.

paths.py, gateways.py, gossip.py and published.py only report to the verdict of health.
"""
