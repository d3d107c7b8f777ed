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
from plait.wire.internet import ETH_IPV4, ETHERNET_HEADER_BYTES, TCP_RST, TCP_SYN

TCP_FIN, TCP_PSH = 0x01, 0x08
_ARPHRD_ETHER, _ETH_P_ALL, _SO_RCVBUFFORCE = 1, 3, 33

Client = tuple[str, int]


class Segment(NamedTuple):
    client: Client
    is_from_server: bool
    flags: int
    sequence: int = 0

    @property
    def opens(self) -> bool:
        return bool(self.flags & TCP_SYN) and not self.is_from_server


class Capture:
    """The TCP segments over IPv4 that enter or leave a namespace. They stay readable after it is gone."""

    def __init__(self, namespace: str) -> None:
        self._socket = netns.inside(namespace, _open)

    def stop(self, *, is_server: bool) -> list[Segment]:
        segments = []
        with self._socket, suppress(BlockingIOError):
            while True:
                frame, (_, eth_type, kind, link, _) = self._socket.recvfrom(128)
                seen = decode_any(frame)
                if (link, eth_type, seen.protocol) != (_ARPHRD_ETHER, ETH_IPV4, "tcp"):
                    continue
                is_from_server = (kind == socket.PACKET_OUTGOING) == is_server
                ends = (seen.source, seen.source_port), (seen.destination, seen.destination_port)
                tcp = frame[ETHERNET_HEADER_BYTES + 4 * (frame[ETHERNET_HEADER_BYTES] & 0xF) :]
                sequence = int.from_bytes(tcp[4:8])
                segments.append(Segment(ends[is_from_server], is_from_server, seen.tcp_flags, sequence))
        return segments


def untranslated(at_server: Iterable[Segment], at_clients: Iterable[Segment]) -> Iterator[Segment]:
    """Yield a server's segments with the ports that the clients chose.

    A tracker may translate a reused source port, but keeps the sequence number of the SYN.
    """
    openers = {each.sequence: each.client for each in at_clients if each.opens}
    origins: dict[Client, Client] = {}
    for each in at_server:
        if each.opens:
            origins[each.client] = openers.get(each.sequence, each.client)
        yield each._replace(client=origins.get(each.client, each.client))


def dropped_by_closing(segments: Iterable[Segment]) -> set[Client]:
    """Return the clients whose connections the server's own kernel ended when the listener closed.

    Each got a SYN-ACK, and then a reset or a FIN before any data and before it had closed the connection
    itself. No connection that began afterwards was answered, which shows that the server had stopped.
    """
    dropped = set[Client]()
    unanswered: dict[Client, set[Client]] = {}  # Each with those that were dropped before it began.
    for client, is_from_server, flags, _ in segments:
        if is_from_server and flags & TCP_SYN:
            unanswered[client] = set(dropped)
        elif is_from_server and flags & TCP_PSH:
            dropped -= unanswered.pop(client, set())
        elif flags & (TCP_RST | TCP_FIN) and unanswered.pop(client, None) is not None and is_from_server:
            dropped.add(client)
    return dropped


def _open() -> socket.socket:
    raw = socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.htons(_ETH_P_ALL))
    raw.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, 64 << 20)
    return raw
