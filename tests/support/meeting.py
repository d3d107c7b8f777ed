"""Tests whether many containers reach each other: one process sends a datagram from each to every other.

The source address proves who sent it, and that this direction works. Each direction is a pair of its own.
"""

import selectors
import socket
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path

from plait.lab import netns
from plait.lab.answering import family_of
from plait.lab.switch import run

_PORT = 7
_ROUNDS = 5
"""A busy switch may lose some datagrams."""
_SILENCE_S = 0.2
"""After so long a silence no more datagrams arrive."""


def unmet(places: Mapping[str, Path]) -> list[tuple[str, str]]:
    """Pairs of sender and receiver between which no datagram has come through, of a few that were sent.

    `places` has the path of the network namespace of each address.
    """
    sockets = {address: netns.inside(str(at), partial(_bound, address)) for address, at in places.items()}
    missing = {sender: sockets.keys() - {sender} for sender in sockets}
    with selectors.DefaultSelector() as selector:
        for address, each in sockets.items():
            selector.register(each, selectors.EVENT_READ, address)
        for _ in range(_ROUNDS):
            for sender in filter(missing.get, missing):
                _send(sockets[sender], missing[sender])
                while missing[sender] and (readable := selector.select(_SILENCE_S)):
                    for key, _ in readable:
                        with suppress(TimeoutError):  # A wrong checksum is found by reading only.
                            _, (source, *_) = sockets[key.data].recvfrom(1)
                            missing[source].discard(key.data)
                # All namespaces of a kernel share its table of 1,024 neighbours (arp(7), gc_thresh3).
                run(("nsenter", f"--net={places[sender]}", "ip", "neigh", "flush", "all"))
    for each in sockets.values():
        each.close()
    return [(sender, receiver) for sender, receivers in missing.items() for receiver in receivers]


def _send(sender: socket.socket, receivers: Iterable[str]) -> None:
    for receiver in receivers:
        with suppress(OSError):  # No route, no neighbour: the datagram would be lost.
            sender.sendto(b"?", (receiver, _PORT))


def _bound(address: str) -> socket.socket:
    made = socket.socket(family_of(address), socket.SOCK_DGRAM)
    made.settimeout(_SILENCE_S)
    made.bind((address, _PORT))
    return made
