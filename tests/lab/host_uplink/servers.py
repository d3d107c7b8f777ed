"""Servers that tell each client the address by which they see it, and their clients."""

import select
import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import NamedTuple

from plait.lab import netns
from plait.lab.answering import family_of
from plait.net.devices.namespaces import inside

PATIENCE_S = 10
"""For an answer that must come."""
MOMENT_S = 0.4
"""For an answer that must not come."""


class Seen(NamedTuple):
    """The server that has answered, and its client's address."""

    server: str
    client: str


@contextmanager
def serving(namespace, name, *ports: int, kinds=(socket.SOCK_STREAM, socket.SOCK_DGRAM)) -> Iterator[None]:
    """Answer TCP and UDP at these ports. A datagram's answer ends with the datagram itself."""

    def listen() -> list[socket.socket]:
        made = []
        for port in ports:
            if socket.SOCK_STREAM in kinds:
                made.append(socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True))
            made.append(socket.socket(socket.AF_INET6, socket.SOCK_DGRAM))
            made[-1].bind(("::", port))
        return made

    with ExitStack() as stack:
        sockets = [stack.enter_context(each) for each in inside(namespace, listen)]
        wake, woken = map(stack.enter_context, socket.socketpair())
        thread = threading.Thread(target=_answer, args=(name, sockets, woken), daemon=True)
        thread.start()
        try:
            yield
        finally:
            wake.send(b".")
            thread.join()


def _answer(name: str, sockets: list[socket.socket], woken: socket.socket) -> None:
    while woken not in (readable := select.select([*sockets, woken], [], [])[0]):
        for each in readable:
            with suppress(OSError):
                if each.type == socket.SOCK_STREAM:
                    client, peer = each.accept()
                    with client:
                        client.sendall(_line(name, peer))
                else:
                    data, peer = each.recvfrom(65535)
                    each.sendto(_line(name, peer) + data, peer)


def _line(name: str, peer) -> bytes:
    return f"{name} {peer[0].removeprefix('::ffff:')}\n".encode()


def ask(namespace, address, port, *, udp: bytes | None = None, patience_s=PATIENCE_S) -> Seen | None:
    """Return who answers a connection, or the datagram `udp`; None if nobody does."""
    kind = socket.SOCK_STREAM if udp is None else socket.SOCK_DGRAM
    with inside(namespace, lambda: socket.socket(family_of(address), kind)) as client:
        client.settimeout(patience_s)
        try:
            client.connect((address, port))
            if udp is not None:
                client.send(udp)
            line, _, rest = client.recv(65535).partition(b"\n")
        except OSError:
            return None
    assert rest == (udp or b"")
    return Seen(*line.decode().split()) if line else None


def is_silent(namespace, address, port, *, udp: bytes | None = None) -> bool:
    return ask(namespace, address, port, udp=udp, patience_s=MOMENT_S) is None


def is_free(namespace: str, port: int) -> bool:
    """Return whether a program could listen at a TCP port."""
    try:
        netns.inside(namespace, lambda: socket.create_server(("", port))).close()
    except OSError:
        return False
    return True
