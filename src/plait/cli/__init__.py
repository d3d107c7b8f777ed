"""The command `plait`. Each command is loaded when it is called, so that the first answer comes quickly.

Most commands are operations of `plait.operations`, which the API offers, too. The commands in this package
work with the machine on which they are typed.

main.py       all commands by name, and exit codes
commands.py   groups of commands, an operation as a command, and the declaration of other commands
session.py    options that every command has: store, project, output
output.py     results as tables, JSON and YAML

lab.py        hosts on this machine
manifests.py  `validate`, `schema`, and the questions of `apply`
port_plug.py  `port plug` and `port unplug`
cluster/      this host's membership, its daemons and its container engines; moving the store
diagnose/     `doctor`, `bundle` and `metrics`
remote/       commands that run on the API's server
"""
