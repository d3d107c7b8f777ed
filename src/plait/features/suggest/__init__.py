"""`plait suggest`: security groups and rules from observed traffic.

operations.py  the command, which keeps the file and outlasts outages; parameters.py reads recordings
recorder.py    an observation as a stream of parts of a recording
recording.py   a recording: its bounds, and how parts merge
edges.py       flows folded into edges between groups, services and names; the rules that allow an edge
rules.py       a recording as a manifest with comments
replay.py      the recorded connections that a change would cut
agent.py       a host reports drops and refused names (records.py); states.py judges them by today's rules
"""
