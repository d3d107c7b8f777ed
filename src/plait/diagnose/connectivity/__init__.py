"""`plait connectivity-test`: real packets between endpoints that all hosts create for the purpose.

conduct.py   chooses the external network, asks the hosts, stage by stage, and removes the test
findings.py  failed checks, grouped by their likely cause

The hosts' side is `frontends/connectivity`.
"""
