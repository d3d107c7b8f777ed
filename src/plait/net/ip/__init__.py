"""Netlink, and the host's addresses, routes and DNS servers."""
