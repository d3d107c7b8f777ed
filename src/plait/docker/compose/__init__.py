"""Compose projects, and their move from Docker's bridges to Plait.

override    the override files for a project's networks, and for a host's services
files       a project's files and variables, as Compose finds them
project     its networks, read without Compose, for `plait docker override`
client      Compose's and Docker's own commands, and their answers
folder      the files that `plait docker move` writes
obstacles   the checks that run before anything stops
placing     the application that a move stores
agentless   the parts of a move on a host without an agent
moving      the move, and the move back
"""
