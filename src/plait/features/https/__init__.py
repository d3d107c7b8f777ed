"""HTTPS by host name: a route sends a name's requests to a service, and Caddy serves it with a certificate.

model.py       the stored route; syntax.py: its texts; records.py: its keys; faults.py: its faults
intent.py      creating, changing and deleting routes
label.py       the label `plait.http` of containers; holding.py: a site lasts until they are removed
nesting.py     the restrictions that paths inherit
fields.py      the fields that operations.py (commands, REST) and manifest.py share
diagnose.py    routes in events; states.py: routes in `plait status`; why.py: in `plait why`
paths.py       the connections that routes declare, for `why`, `who`, `expect` and `suggest`
agent.py       starts and stops proxy/, which only hosts with a proxy import
commands.py    `plait proxy`; unit.py: Caddy as a service of systemd; caddyfile.py: an admin's directives
host.py        removes the proxy from a host that leaves
"""
