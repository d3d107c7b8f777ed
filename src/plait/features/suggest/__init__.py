"""`plait suggest`: security groups and rules from observed traffic.

edges.py   flows folded into edges between groups, services and names; the rules that allow an edge
"""
