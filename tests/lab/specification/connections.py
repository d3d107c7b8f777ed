"""Servers and clients in the namespaces of containers and hosts, for the rows about reachability."""

import json
import signal
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from tests.lab.specification.sides import Side, soon

from plait.lab.outside import FAR_V4
from plait.lab.switch import run
from plait.net.devices import namespaces

BRIDGE = "com.docker.network.bridge."
Namespace = str | Path
Attempt = tuple[Namespace, str, int]
"""A client's namespace, and the address and the port that it connects to."""


class Connection(NamedTuple):
    """A connection's addresses, and the server's port, as the server sees them."""

    client: str
    server: str
    port: int


@contextmanager
def serving(namespace: Namespace, *ports: int) -> Iterator[None]:
    """Answer each connection with its `Connection`, in both IP versions."""
    with ExitStack() as stack:
        for port in ports:
            listen = partial(socket.create_server, ("", port), family=socket.AF_INET6, dualstack_ipv6=True)
            server = stack.enter_context(namespaces.inside(namespace, listen))
            thread = threading.Thread(target=_serve, args=(server, port))
            thread.start()
            stack.callback(thread.join)
            stack.callback(server.shutdown, socket.SHUT_RDWR)
        yield


def _serve(server: socket.socket, port: int) -> None:
    with suppress(OSError):  # The socket was shut down.
        while True:
            client, peer = server.accept()
            with client, suppress(OSError):
                ends = (end[0].removeprefix("::ffff:") for end in (peer, client.getsockname()))
                client.sendall(json.dumps([*ends, port]).encode())


def attempt(namespace: Namespace, address: str, port: int) -> Connection | None:
    """Connect once; None unless a server answers. Docker's proxy accepts also without a server."""

    def ask() -> Connection | None:
        with suppress(OSError, ValueError), socket.create_connection((address, port), timeout=0.7) as client:
            return Connection(*json.loads(client.recv(200)))
        return None

    return namespaces.inside(namespace, ask)


def connect(namespace: Namespace, address: str, port: int) -> Connection | None:
    """Return the first connection that gets an answer."""
    answers: list[Connection | None] = []
    soon(lambda: answers.append(attempt(namespace, address, port)) or answers[-1])
    return answers[-1]


def answered(*attempts: Attempt) -> list[tuple[str, int]]:
    """Return the addresses and ports that answer. A `connect` has to show first that the server is ready."""
    with ThreadPoolExecutor(len(attempts)) as pool:
        answers = list(pool.map(lambda arguments: attempt(*arguments), attempts))
    return [(address, port) for (_, address, port), answer in zip(attempts, answers, strict=True) if answer]


def publishing(*bindings: tuple[str, int | str, int]) -> dict[str, object]:
    """Return the fields of a container with these host addresses, host ports and TCP ports."""
    ports: dict[str, list[dict[str, str]]] = {}
    for address, number, port in bindings:
        ports.setdefault(f"{port}/tcp", []).append({"HostIp": address, "HostPort": str(number)})
    return {"ExposedPorts": {port: {} for port in ports}, "HostConfig": {"PortBindings": ports}}


class Node:
    """A side's first host, which has the published ports. Its `neighbour` is the provider's router."""

    def __init__(self, side: Side) -> None:
        self._side, self._host = side, side.engines[0].host
        self.namespace, self.address, self.run = self._host.namespace, self._host.address, self._host.run
        self.address_v6 = side.lab.settings.public_v6(self._host.index)
        self.neighbour = side.lab.settings.fabric
        self.device = json.loads(self.run("ip", "--json", "route", "get", FAR_V4))[0]["dev"]
        self.second = f"192.0.2.{self._host.index}"
        self.prefix = f"10.{70 + self._host.index}"
        """The beginning of the side's subnets, because one router has the routes of both sides."""

    def at_neighbour(self, *command: str) -> str:
        return run(("ip", "netns", "exec", self.neighbour, *command))

    @contextmanager
    def routed(self, prefix: str) -> Iterator[None]:
        """Let the provider route a prefix to this host, and accept it as a source."""
        self._side.lab.provider.allow([prefix])
        self.at_neighbour("ip", "route", "add", prefix, "via", self.address)
        try:
            yield
        finally:
            self.at_neighbour("ip", "route", "del", prefix)

    @contextmanager
    def second_address(self) -> Iterator[str]:
        address = self.second
        self.run("ip", "address", "add", address, "dev", "lo")
        try:
            with self.routed(address):
                yield address
        finally:
            self.run("ip", "address", "del", f"{address}/32", "dev", "lo")

    def restart_dockerd(self, *options: str) -> None:
        self._side.engines[0].kill_dockerd(signal.SIGTERM)
        self._side.engines[0].start_dockerd(*options)

    @contextmanager
    def dockerd_with(self, *options: str) -> Iterator[None]:
        """Run the host's dockerd with more options. Its containers and networks end with them."""
        self.restart_dockerd(*options)
        try:
            yield
        finally:
            self._side.clear()
            self.restart_dockerd()
