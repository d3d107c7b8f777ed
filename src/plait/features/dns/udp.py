"""Endpoints' DNS queries over UDP, which are answered from the address that they were sent to.

The source address is the endpoint's alias (flows/alias.py), which identifies its port. The endpoint may have
asked any address: the answer is sent from the same one, by the kernel's IP_PKTINFO. Answers of an
endpoint's own DNS server arrive in the same form, at a second port (`apps/host_services.py`).
"""

import asyncio
import socket
from collections.abc import Callable
from time import monotonic
from typing import Any

from plait.features.dns.resolver.resolver import Resolver
from plait.flows.alias import port_of
from plait.wire.dns import PORT

AT_ONCE = 64
"""Queries read in one turn, so that TCP, the agent and upstream servers also get their turn."""
MAX_QUESTION_BYTES = 2048
_ROOM = 128
_KNOWN_MAX = 16384
_IP_PKTINFO = 8
_BUFFER_BYTES = 4 << 20
_BACKLOG = 256

Ancillary = list[tuple[int, int, bytes]]
"""Ancillary data: the address that was asked, and the device (ip(7), IP_PKTINFO; ipv6(7))."""
Asker = tuple[Any, ...]
Token = tuple[socket.socket, Ancillary, Asker]


def open_udp(family: int, port: int) -> socket.socket:
    """Open a socket that receives queries to every address. Raises OSError."""
    opened = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
    if family == socket.AF_INET6:
        opened.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        opened.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
    else:
        opened.setsockopt(socket.IPPROTO_IP, _IP_PKTINFO, 1)
    opened.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _BUFFER_BYTES)
    opened.bind(("", port))
    return opened


def open_tcp(family: int) -> socket.socket:
    """Open a socket that accepts connections to every address. Raises OSError."""
    opened = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
    opened.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    if family == socket.AF_INET6:
        opened.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
    opened.bind(("", PORT))
    opened.listen(_BACKLOG)
    return opened


class UdpServer:
    """The DNS server for UDP. `on_turn` is called after each turn, which may have caused output."""

    def __init__(self, resolver: Resolver, on_turn: Callable[[], None]) -> None:
        self._resolver = resolver
        self._on_turn = on_turn
        self._ports: dict[str, int | None] = {}

    def serve(self, opened: socket.socket) -> None:
        """Start to serve this socket."""
        asyncio.get_running_loop().add_reader(opened, self._take, opened, opened.getsockname()[1] == PORT)

    def reply(self, token: Token, data: bytes) -> None:
        """Send an answer that was not available immediately."""
        opened, ancillary, asker = token
        _send(opened, data, ancillary, asker)

    def _take(self, opened: socket.socket, has_queries: bool) -> None:
        now = monotonic()
        for _ in range(AT_ONCE):
            try:
                data, ancillary, flags, asker = opened.recvmsg(MAX_QUESTION_BYTES, _ROOM)
            except BlockingIOError:
                break
            except OSError:
                continue  # An ICMP error about an earlier answer.
            client = self._client(asker[0])
            if client is None or flags & socket.MSG_TRUNC:
                continue
            token = (opened, ancillary, asker)
            if has_queries:
                answer = self._resolver.ask(client, data, token=token, now=now, by_tcp=False)
            else:
                answer = self._resolver.amend(client, data, token=token, now=now)
            if isinstance(answer, bytes):
                _send(opened, answer, ancillary, asker)
        self._on_turn()

    def _client(self, address: str) -> int | None:
        try:
            return self._ports[address]
        except KeyError:
            if len(self._ports) >= _KNOWN_MAX:
                self._ports.clear()
            self._ports[address] = port_of(address)
            return self._ports[address]


def _send(opened: socket.socket, data: bytes, ancillary: Ancillary, asker: Asker) -> None:
    """Send an answer. If that fails, the answer is lost like any other datagram."""
    try:
        opened.sendmsg((data,), ancillary, 0, asker)
    except OSError:
        return
