"""`plait traffic`: who talks to whom in a project. The traffic view of the web UI follows its stream.

operations.py  the command: an observation whose flows get their nodes, and whose drops get a remedy
rows.py        its answers
annotator.py   flows with their nodes and remedies
directory.py   the project's ports, security groups and rules, as the command last read them
remedy.py      the commands and the YAML that would allow a dropped flow

`observe` supplies the flows, and `suggest` the folding into nodes and the narrowest rules.
"""
