"""Servers that answer with their name, and clients that ask one connection, or one datagram, at a time."""

import ipaddress
import select
import socket
import threading
from types import TracebackType
from typing import Protocol

from plait.lab import netns
from plait.lab.endpoint import Endpoint

TCP_PORT, UDP_PORT = 8080, 5353
PATIENCE_S = 5


def family_of(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ipaddress.ip_address(address).version == 6 else socket.AF_INET


class Client(Protocol):
    """The client of a connection; a namespace outside is one, too, without being an endpoint."""

    @property
    def namespace(self) -> str: ...


class Answering:
    """While the block lasts an endpoint answers: connections with its name, datagrams with name and content.

    The client closes first. Otherwise the server would remember its port for a minute (TIME-WAIT), and answer
    one of its next connections, through another service, with an ACK that a filtered client can't answer:
    Open vSwitch 3.1 calls its reset invalid.
    """

    def __init__(self, end: Endpoint) -> None:
        self._name = end.name.encode()
        self.end = end

        def listen() -> tuple[list[socket.socket], list[socket.socket]]:
            streams = [
                socket.create_server((each, TCP_PORT), family=family_of(each), backlog=512)
                for each in (end.v4, end.v6)
            ]
            return streams, [_bound(each) for each in (end.v4, end.v6)]

        self._streams, self._datagrams = netns.inside(end.namespace, listen)
        self._answered: set[socket.socket] = set()
        self._wake, self._woken = socket.socketpair()
        self._thread = threading.Thread(target=self._answer, name=f"{end.name} answers", daemon=True)

    def __enter__(self) -> "Answering":
        self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        self.stop()

    def stop(self) -> None:
        """Stop answering."""
        self._wake.close()
        self._thread.join()
        for each in (self._woken, *self._streams, *self._datagrams, *self._answered):
            each.close()

    def _answer(self) -> None:
        while True:
            listened_to = [*self._streams, *self._datagrams, *self._answered, self._woken]
            readable, _, _ = select.select(listened_to, [], [])
            if self._woken in readable:
                return
            for each in readable:
                if each in self._streams:
                    connection, _ = each.accept()
                    connection.sendall(self._name + b"\n")
                    self._answered.add(connection)
                elif each in self._answered:
                    self._answered.remove(each)
                    each.close()
                else:
                    data, client = each.recvfrom(65535)
                    each.sendto(self._name + b" " + data, client)


def _bound(address: str) -> socket.socket:
    made = socket.socket(family_of(address), socket.SOCK_DGRAM)
    made.bind((address, UDP_PORT))
    return made


def connect(client: Client, address: str, port: int = 80, *, patience_s: float = PATIENCE_S) -> str:
    """Return the name of the server that answers a new connection. Raises OSError when it fails."""
    with client_socket(client, address, socket.SOCK_STREAM, patience_s) as asking:
        asking.connect((address, port))
        answer = b""
        while not answer.endswith(b"\n"):
            if not (more := asking.recv(64)):
                raise ConnectionAbortedError(f"{address} closed after {answer!r}")
            answer += more
        return answer[:-1].decode()


def client_socket(
    client: Client, address: str, kind: socket.SocketKind, patience_s: float = PATIENCE_S
) -> socket.socket:
    """Return a socket of the address's family, in the client's namespace."""
    made = netns.inside(client.namespace, lambda: socket.socket(family_of(address), kind))
    made.settimeout(patience_s)
    return made
