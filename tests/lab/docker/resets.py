"""Captures inside a server's namespace, which prove that its own kernel ended a connection.

When a listener closes, Linux resets the connections that it has answered with a SYN-ACK and that the server
has not accepted yet. A server that dies just after `accept` closes that connection with a FIN. The clients
are connected already, so only a proxy could repeat their requests elsewhere.
Source: Linux, net/ipv4/inet_connection_sock.c, `inet_csk_listen_stop`.
"""

import socket
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import NamedTuple

from plait.lab import netns
from plait.wire.conversation import decode_any
from plait.wire.internet import TCP_RST, TCP_SYN

TCP_FIN, TCP_PSH = 0x01, 0x08
_ETH_P_ALL, _SO_RCVBUFFORCE = 3, 33

Client = tuple[str, int]


class Segment(NamedTuple):
    client: Client
    is_from_server: bool
    flags: int


class ServerCapture:
    """All frames of a namespace's `eth0`. They stay readable after the device is gone."""

    def __init__(self, namespace: str) -> None:
        self._socket = netns.inside(namespace, _open)

    def stop(self) -> list[Segment]:
        with self._socket:
            return list(self._segments())

    def _segments(self) -> Iterator[Segment]:
        self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)  # Clears the removed device's ENETDOWN.
        with suppress(BlockingIOError):
            while True:
                frame, address = self._socket.recvfrom(128)
                seen, is_sent = decode_any(frame), address[2] == socket.PACKET_OUTGOING
                if seen.protocol == "tcp" and is_sent:
                    yield Segment((seen.destination, seen.destination_port), True, seen.tcp_flags)
                elif seen.protocol == "tcp":
                    yield Segment((seen.source, seen.source_port), False, seen.tcp_flags)


def dropped_by_closing(segments: Iterable[Segment]) -> set[Client]:
    """Return the clients whose connections the server's own kernel ended when the listener closed.

    Each got a SYN-ACK, and then a reset or a FIN before any data and before it had closed the connection
    itself. No connection that began afterwards was answered, which shows that the server had stopped.
    """
    dropped = set[Client]()
    unanswered: dict[Client, set[Client]] = {}  # Each with those that were dropped before it began.
    for client, is_from_server, flags in segments:
        if is_from_server and flags & TCP_SYN:
            unanswered[client] = set(dropped)
        elif is_from_server and flags & TCP_PSH:
            dropped -= unanswered.pop(client, set())
        elif flags & (TCP_RST | TCP_FIN) and unanswered.pop(client, None) is not None and is_from_server:
            dropped.add(client)
    return dropped


def _open() -> socket.socket:
    raw = socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK)
    raw.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, 64 << 20)
    raw.bind(("eth0", _ETH_P_ALL))
    return raw
