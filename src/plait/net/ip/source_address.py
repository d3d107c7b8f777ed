"""The source address that the kernel chooses for a destination."""

import socket
from contextlib import suppress
from ipaddress import ip_address

ANY_HOST = ("192.0.2.1", "2001:db8::1")
"""Destinations that only a default route matches (RFC 5737, RFC 3849)."""

_DISCARD_PORT = 9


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
