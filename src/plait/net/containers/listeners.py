"""The TCP sockets in a container's network namespace: its listeners and its connections.

Source: sock_diag(7); include/uapi/linux/inet_diag.h.
"""

import socket
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from plait.net.devices import links
from plait.net.devices.namespaces import inside
from plait.net.ip.netlink import device_with_address
from plait.net.ip.netlink_messages import DUMP, ask

_NETLINK_SOCK_DIAG, _SOCK_DIAG_BY_FAMILY, _TCP_ESTABLISHED, _TCP_LISTEN = 4, 20, 1, 10
_REQUEST = struct.Struct("=BBxxI48x")  # inet_diag_req_v2: family, protocol, states as bits
_ANSWER = struct.Struct("!4xHH16s16s")  # inet_diag_msg: its port and its peer's, then their addresses
_ADDRESS_BYTES = {socket.AF_INET: 4, socket.AF_INET6: 16}
_FORWARDING_KINDS = frozenset({"bridge", "tun", "wireguard", "vxlan", "openvswitch"})
"""Kinds of devices behind which a container may have further endpoints, such as a VPN or a VM."""


class SocketEnd(NamedTuple):
    """The address and port of a socket or of its peer."""

    address: str
    port: int


def listeners_in(namespace: str | Path, address: str) -> frozenset[SocketEnd] | None:
    """Return the listeners of the namespace that has `address`, or None if they prove nothing.

    They prove nothing if the namespace is gone, lacks the address (gVisor has a TCP stack of its own), or may
    forward connections (Docker in Docker, Kata Containers).
    """

    def read() -> frozenset[SocketEnd] | None:
        may_forward = any(each.kind in _FORWARDING_KINDS for each in links.states().values())
        return None if may_forward or device_with_address(address) is None else frozenset(_listeners())

    try:
        return inside(namespace, read)
    except OSError:
        return None


def client_connections() -> list[tuple[SocketEnd, SocketEnd]]:
    """Return both ends of the connections that this namespace has opened to others. Raises OSError."""
    first, last = map(int, Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split())
    listening = {end.port for end in _listeners()}
    return [
        (own, peer)
        for own, peer in _sockets(_TCP_ESTABLISHED)
        if first <= own.port <= last and own.port not in listening and own.address != peer.address
    ]


def server_connections() -> list[tuple[SocketEnd, SocketEnd]]:
    """Return both ends of the connections that this namespace has accepted from others. Raises OSError."""
    listening = {end.port for end in _listeners()}
    established = _sockets(_TCP_ESTABLISHED)
    return [(own, peer) for own, peer in established if own.port in listening and own.address != peer.address]


def _listeners() -> Iterator[SocketEnd]:
    return (own for own, _ in _sockets(_TCP_LISTEN))


def _sockets(state: int) -> Iterator[tuple[SocketEnd, SocketEnd]]:
    for family, size_bytes in _ADDRESS_BYTES.items():
        request = _REQUEST.pack(family, socket.IPPROTO_TCP, 1 << state)
        for _, body in ask(_NETLINK_SOCK_DIAG, _SOCK_DIAG_BY_FAMILY, DUMP, request):
            port, peer_port, *addresses = _ANSWER.unpack_from(body)
            # A socket of IPv6 can be bound to an IPv4 address, as Java does (RFC 4291, 2.5.5.2).
            own, peer = (
                socket.inet_ntop(family, ip[:size_bytes]).removeprefix("::ffff:") for ip in addresses
            )
            yield SocketEnd(own, port), SocketEnd(peer, peer_port)
