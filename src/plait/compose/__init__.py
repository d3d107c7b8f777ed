"""Compose projects, and their move from Docker's bridges to Plait.

override    the override file that gives a project's networks to Plait
files       a project's files and variables, as Compose finds them
project     its networks, read without Compose, for `plait docker override`
client      Compose's and Docker's own commands, and their answers
folder      the two files that `plait docker move` writes
obstacles   the checks that run before anything stops
moving      the move, and the move back
"""
