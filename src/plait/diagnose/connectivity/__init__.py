"""`plait connectivity-test`: real packets between endpoints that all hosts create for the purpose.

conduct.py   asks the hosts, stage by stage, and removes the test
way_out.py   chooses the external network
findings.py  failed checks, grouped by their likely cause

The hosts' side is `frontends/connectivity`.
"""
