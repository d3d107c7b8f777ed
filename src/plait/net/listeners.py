"""The TCP sockets that listen in a container's network namespace.

Source: sock_diag(7); include/uapi/linux/inet_diag.h.
"""

import socket
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from plait.net import links
from plait.net.namespaces import inside
from plait.net.netlink import device_with_address
from plait.net.netlink_messages import DUMP, ask

_NETLINK_SOCK_DIAG, _SOCK_DIAG_BY_FAMILY, _TCP_LISTEN = 4, 20, 10
_REQUEST = struct.Struct("=BBxxI48x")  # inet_diag_req_v2: family, protocol, states as bits
_ANSWER = struct.Struct("!4xH2x16s")  # inet_diag_msg: the socket's own port and address
_ADDRESS_BYTES = {socket.AF_INET: 4, socket.AF_INET6: 16}
_FORWARDING_KINDS = frozenset({"bridge", "tun", "wireguard", "vxlan", "openvswitch"})
"""Kinds of devices behind which a container may have further endpoints, such as a VPN or a VM."""


class ListeningSocket(NamedTuple):
    """The address and port at which a socket listens."""

    address: str
    port: int


def listeners_in(namespace: str | Path, address: str) -> frozenset[ListeningSocket] | None:
    """Return the listeners of the namespace that has `address`, or None if they prove nothing.

    They prove nothing if the namespace is gone, lacks the address (gVisor has a TCP stack of its own), or may
    forward connections (Docker in Docker, Kata Containers).
    """

    def read() -> frozenset[ListeningSocket] | None:
        may_forward = any(each.kind in _FORWARDING_KINDS for each in links.states().values())
        return None if may_forward or device_with_address(address) is None else frozenset(_listeners())

    try:
        return inside(namespace, read)
    except OSError:
        return None


def _listeners() -> Iterator[ListeningSocket]:
    for family, size_bytes in _ADDRESS_BYTES.items():
        request = _REQUEST.pack(family, socket.IPPROTO_TCP, 1 << _TCP_LISTEN)
        for _, body in ask(_NETLINK_SOCK_DIAG, _SOCK_DIAG_BY_FAMILY, DUMP, request):
            port, packed = _ANSWER.unpack_from(body)
            # A socket of IPv6 can be bound to an IPv4 address, as Java does (RFC 4291, 2.5.5.2).
            yield ListeningSocket(socket.inet_ntop(family, packed[:size_bytes]).removeprefix("::ffff:"), port)
