"""Many connections at once between network namespaces, each answered with the client's address."""

import selectors
import socket
from collections.abc import Iterable, Mapping
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from time import monotonic
from typing import NamedTuple

from plait.lab import netns

QUIET_S = 1.5
"""A connection counts as blocked once no other has moved for this long."""
_KINDS = {"tcp": socket.SOCK_STREAM, "udp": socket.SOCK_DGRAM}


class Socket(NamedTuple):
    """A socket in a namespace, at an `address` if it has one. The address `::` serves both IP versions."""

    namespace: str | Path
    protocol: str
    address: str = ""
    port: int = 0


class Probe(NamedTuple):
    client: Socket
    address: str
    port: int


def answers(servers: Iterable[tuple[str, Socket]], probes: Mapping[str, Probe]) -> dict[str, tuple[str, str]]:
    """Return the name of the server and the source that it saw, for each probe that gets an answer."""
    found: dict[str, tuple[str, str]] = {}
    with ExitStack() as stack, selectors.DefaultSelector() as selector:

        def opened(wanted: Socket, peer: str) -> socket.socket:
            family = socket.AF_INET6 if ":" in peer else socket.AF_INET
            make = partial(socket.socket, family, _KINDS[wanted.protocol] | socket.SOCK_NONBLOCK)
            made = stack.enter_context(netns.inside(str(wanted.namespace), make))
            if wanted.protocol == "tcp":
                made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if wanted.address:
                made.bind((wanted.address, wanted.port))
            return made

        def serve(name: str, server: socket.socket) -> None:
            if server.type == socket.SOCK_DGRAM:
                _, client = server.recvfrom(64)
                server.sendto(f"{name} {client[0]}".encode(), client)
            else:
                connection, client = server.accept()
                stack.enter_context(connection).send(f"{name} {client[0]}".encode())

        def note(name: str, client: socket.socket) -> None:
            selector.unregister(client)
            if answer := client.recv(256).decode():
                server, source = answer.split()
                found[name] = server, source.removeprefix("::ffff:")

        for name, wanted in servers:
            server = opened(wanted, wanted.address)
            if wanted.protocol == "tcp":
                server.listen(128)
            selector.register(server, selectors.EVENT_READ, partial(serve, name, server))
        for name, probe in probes.items():
            client = opened(probe.client, probe.address)
            with suppress(OSError):  # It has no route.
                with suppress(BlockingIOError):
                    client.connect((probe.address, probe.port))
                if probe.client.protocol == "udp":
                    client.send(b"?")
                selector.register(client, selectors.EVENT_READ, partial(note, name, client))
        ends_at = monotonic() + 60
        while (ready := selector.select(QUIET_S)) and monotonic() < ends_at:
            for key, _ in ready:
                with suppress(OSError):
                    key.data()
    return found
