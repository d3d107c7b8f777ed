"""The desired state of one host's Open vSwitch, kept in its database.

plan.py decides what to write, index.py and report.py read the rows (all pure); connection.py is the shell.
"""
