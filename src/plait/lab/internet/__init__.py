"""A small internet on the provider's far machine, for trying HTTPS, devices and rules by DNS name.

servers.py   a DNS server, a web server, and the hosts' proxies
ca.py        an ACME server
laptop.py    a client behind a NAT
"""
