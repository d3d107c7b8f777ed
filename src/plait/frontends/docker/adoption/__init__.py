"""The agent's half of `plait docker adopt`. docs/design/adoption.md has the reasons.

records.py   what Docker is to have
engine.py    Docker's networks and their members, read and written
swap.py      replaces one network under its containers
keeper.py    answers the command, and keeps Docker equal to the records
"""
