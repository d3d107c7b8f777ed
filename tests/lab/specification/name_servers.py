"""Upstream DNS servers that know every name, and a client for Docker's resolver in a container.

Server N answers 192.0.2.N, so an answer shows who gave it, and a TXT record has the address of its client.
The first label of `silent-refused-nxdomain.test` tells servers 1, 2 and 3 to fail in these ways.
"""

import selectors
import socket
import threading
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import dns.message
import dns.rcode
import dns.rdatatype
import dns.reversename
import dns.rrset
import pytest
from tests.lab.specification.sides import Container, soon

from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.net.containers.dns_redirect import DOCKER
from plait.net.devices import namespaces

HOST_SERVERS = FAR_V4, "127.0.0.54", "127.0.0.55", "127.0.0.56"
RESOLV_CONF = "".join(f"nameserver {server}\n" for server in HOST_SERVERS)
FORWARDED, EMPTY, SILENCE = ["192.0.2.1"], "NOERROR", "no answer"
ASKED: set[tuple[int, str]] = set()
"""The number of each server that was asked, with the name."""
_FAILURES = "servfail", "refused", "nxdomain", "notimp"


def _answer(server: socket.socket, number: int) -> None:
    data, client = server.recvfrom(4096)
    response = dns.message.make_response(dns.message.from_wire(data), recursion_available=True)
    name, type = response.question[0].name, dns.rdatatype.to_text(response.question[0].rdtype)
    ASKED.add((number, text := name.to_text(omit_final_dot=True).lower()))
    order = dict(enumerate(text.partition(".")[0].split("-"), 1)).get(number, "")
    values = {"A": f"192.0.2.{number}", "AAAA": f"2001:db8::{number}", "MX": "1 mail.test.", "TXT": client[0]}
    if order in _FAILURES:
        response.set_rcode(dns.rcode.from_text(order))
    elif type in values:
        response.answer.append(dns.rrset.from_text(name, 0, "IN", type, values[type]))
    if order != "silent":
        server.sendto(response.to_wire(), client)


@contextmanager
def serving(servers: Iterable[tuple[str | Path, str, int]]) -> Iterator[None]:
    """Run servers during the block. Each has a network namespace, an address and a number."""

    def serve() -> None:
        while True:
            for key, _ in selector.select():
                if key.data is None:
                    return
                _answer(key.fileobj, key.data)

    with ExitStack() as stack:
        selector = stack.enter_context(selectors.DefaultSelector())
        for namespace, address, number in servers:
            server = stack.enter_context(opened(namespace))
            server.bind((address, 53))
            selector.register(server, selectors.EVENT_READ, number)
        stop, stopping = map(stack.enter_context, socket.socketpair())
        selector.register(stop, selectors.EVENT_READ)
        (thread := threading.Thread(target=serve)).start()
        stack.callback(thread.join)
        stack.callback(stopping.close)
        yield


@pytest.fixture(scope="module", autouse=True)
def host_servers(lab: Lab) -> Iterator[None]:
    """The servers of each host's resolv.conf: one on the internet, and three on its loopback device."""
    local = [
        (host.namespace, address, number)
        for host in lab.hosts.values()
        for number, address in enumerate(HOST_SERVERS[1:], 2)
    ]
    with serving([(lab.provider.far, FAR_V4, 1), *local]):
        yield


def opened(namespace: str | Path, kind: int = socket.SOCK_DGRAM) -> socket.socket:
    return namespaces.inside(namespace, lambda: socket.socket(type=kind))


class Stub:
    """A DNS client in a container."""

    def __init__(self, container: Container) -> None:
        self.container = container
        self.namespace = container.namespace

    def message(
        self, name: str, type: str = "A", *, by_tcp: bool = False, timeout_s: float = 15, **options: object
    ) -> dns.message.Message:
        """Return the response. `options` are those of dnspython's `make_query`. Raises TimeoutError."""
        with opened(self.namespace, socket.SOCK_STREAM if by_tcp else socket.SOCK_DGRAM) as client:
            client.settimeout(timeout_s)
            client.connect(DOCKER)
            client.sendall(dns.message.make_query(name, type, **options).to_wire(prepend_length=by_tcp))
            return dns.message.from_wire(client.recv(65535)[2 * by_tcp :])

    def __call__(self, name: str, type: str = "A", **options: object) -> list[str] | str:
        """Return the sorted values of the answer, or its code if it has none."""
        try:
            response = self.message(name, type, **options)
        except TimeoutError:
            return SILENCE
        return sorted(values_of(response)) or dns.rcode.to_text(response.rcode())

    def reverse(self, address: str) -> list[str] | str:
        return self(reverse_name(address), "PTR")

    def settled(self, name: str, wanted: list[str] | str, type: str = "A") -> list[str] | str:
        """Return the answer as soon as it is the wanted one, which takes a moment between hosts."""
        soon(lambda: self(name, type) == wanted)
        return self(name, type)


def values_of(response: dns.message.Message) -> list[str]:
    return [record.to_text().strip('"') for records in response.answer for record in records]


def reverse_name(address: str) -> str:
    return dns.reversename.from_address(address).to_text()


def at(address: str, *aliases: str, v6: str = "", **settings: object) -> dict[str, object]:
    """Return the settings of an endpoint."""
    return {"IPAMConfig": {"IPv4Address": address, "IPv6Address": v6}, "Aliases": aliases, **settings}
