"""The source address that the kernel chooses for a destination, and changes of this host's addresses."""

import socket
from contextlib import suppress
from ipaddress import ip_address

from plait.net.netlink_messages import join

ANY_HOST = ("192.0.2.1", "2001:db8::1")
"""Destinations that only a default route matches (RFC 5737, RFC 3849)."""

_DISCARD_PORT = 9
_OF_ADDRESSES = 5, 9  # RTNLGRP_IPV4_IFADDR, RTNLGRP_IPV6_IFADDR: rtnetlink(7)


def source_towards(host: str) -> str | None:
    """Return the source of packets to a name or address; None without a route, or if it is loopback."""
    with suppress(OSError):
        family, _, _, _, address = socket.getaddrinfo(host, _DISCARD_PORT, type=socket.SOCK_DGRAM)[0]
        # Connecting a datagram socket sends nothing; it only asks the routing table.
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect(address)
            own = str(probe.getsockname()[0])
            if not ip_address(own).is_loopback:
                return own
    return None


def subscribe() -> socket.socket:
    """Return a socket that receives a message when an address is added or removed. Raises OSError."""
    return join(socket.NETLINK_ROUTE, *_OF_ADDRESSES)
