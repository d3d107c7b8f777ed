"""Commands for a project's objects: networks, ports, routers, security groups and services."""
