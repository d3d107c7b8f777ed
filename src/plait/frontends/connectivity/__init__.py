"""This host's part in `plait connectivity-test`.

participant.py  follows the request: plugs two endpoints in, reports, removes leftovers
checks.py       the checks that this host's client makes, and their order
exchanges.py    the client and the server of each: TCP, UDP, ping, DHCP, DNS
"""
