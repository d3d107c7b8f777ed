"""The command `plait`. Each command is loaded when it is called, so that the first answer comes quickly.

main.py     all commands by name, and exit codes
session.py  options that every command has: store, project, output
lists.py    options that every list has: filters and order (selection.py), --watch (watching.py)
lab.py      hosts on this machine

project/    a project's objects: networks, ports, routers, security groups, services
cluster/    hosts and the store; this host's agent, BGP and container engines
diagnose/   questions that change nothing: status, trace, why, who, flows, audit
rendering/  answers as tables, JSON and YAML
"""
