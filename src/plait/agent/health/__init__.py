"""Health checks of this host's backends: checks.py schedules them, probing.py does one.

echoes.py probes the switches of other hosts: for hosts.py, which finds lost ones, and unattended.py, which
keeps those without an agent.

paths.py and published.py only report to the verdict of health.
"""
