"""The operations of Plait, each described once: its parameters, its work, and its typed result.

The CLI makes a command of an operation and prints the result. The API makes a resource of it and encodes the
result. An operation knows neither of them, and prints nothing.

operation.py   the declaration of an operation, and the context in which it runs
results.py     a result: the value for programs, and the text for people
parameters.py  types of parameters, also of files; batch.py has files of names
objects.py     the flags, `list`, `show` and `delete` that follow from an object's table in `plait.fields`
lists.py       the parameters of every list: filters and order (selection.py), pages, --watch

project/       a project's objects: networks, ports, routers, security groups, services
cluster/       hosts, their keys, the store and gossip
diagnose/      questions: status, trace, why, who, flows, audit
"""
