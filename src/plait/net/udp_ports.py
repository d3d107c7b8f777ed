"""UDP ports of this host at which tunnels arrive: finds conflicts with other programs, and reserves them.

The kernel's datapath has a socket for each port. The userspace one has none, and takes packets before the
kernel looks for a socket: another program could open the port, and would miss all packets.
"""

import errno
import socket
from collections.abc import Iterable
from itertools import product

_EVERYWHERE = ("0.0.0.0", "::")


class UdpPorts:
    """Holds a socket for each port, bound to the underlay address. The sockets are never read."""

    def __init__(self, address: str) -> None:
        self._address = address
        self._held: dict[int, socket.socket] = {}

    def hold(self, ports: Iterable[int]) -> frozenset[int]:
        """Hold these ports and no others; returns those that another program has."""
        wanted, taken = set(ports), set()
        for port in self._held.keys() - wanted:
            self._held.pop(port).close()
        for port in sorted(wanted - self._held.keys()):
            try:
                self._held[port] = _bound(self._address, port)
            except OSError as error:
                # Other errors, such as an address that is gone for a moment, show no other program.
                if error.errno == errno.EADDRINUSE:
                    taken.add(port)
        return frozenset(taken)


def in_use(ports: Iterable[int]) -> frozenset[int]:
    """Return those of these ports that a socket has at any address: the kernel's datapath needs them all."""
    found = set()
    for port, address in product(set(ports), _EVERYWHERE):
        try:
            _bound(address, port).close()
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                found.add(port)
    return frozenset(found)


def _bound(address: str, port: int) -> socket.socket:
    """Raises OSError."""
    is_v6 = ":" in address
    bound = socket.socket(socket.AF_INET6 if is_v6 else socket.AF_INET, socket.SOCK_DGRAM)
    try:
        if is_v6:
            bound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        bound.bind((address, port))
    except OSError:
        bound.close()
        raise
    return bound
