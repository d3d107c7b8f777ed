"""An internet for a lab with `outside`: a DNS server whose names spell their addresses, and echo servers.

    v4-7.ANY.NAME    192.0.2.7        v6-7.ANY.NAME    2001:db8:2::7 (the number is in hex there)

The far namespace has all addresses of both prefixes, and no route to anything but the lab. Any other lab gets
only the DNS server.
"""

import selectors
import socket
import struct
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import cast

import dns.message
import dns.rcode
import dns.rrset

from plait.lab import netns
from plait.lab.answering import Client, client_socket
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4, FAR_V6
from plait.model.networks.host_address import LINK_LOCAL_V4

HTTPS, OTHER_PORT = 443, 8443
PATIENCE_S = 10
_PREFIXES = ("192.0.2.0/24", "2001:db8:2::/64")
_TOTAL_RETRANSMITS = struct.Struct("100xI")
"""`tcpi_total_retrans` of `struct tcp_info` in linux/tcp.h."""


def address_of(name: str) -> str | None:
    """Return the address that a name spells."""
    family, _, number = name.partition(".")[0].partition("-")
    if not number.isdigit():
        return None
    return {"v4": f"192.0.2.{number}", "v6": f"2001:db8:2::{int(number):x}"}.get(family)


class Internet:
    """`asked`: the names that the DNS server got. `records`: other answers by name, as lines of a zone."""

    def __init__(self) -> None:
        self.asked = Counter[str]()
        self.records: dict[str, list[str]] = {}
        self.ttl_s = 1
        self._selector = selectors.DefaultSelector()

    def _serve(self, stop: socket.socket) -> None:
        self._selector.register(stop, selectors.EVENT_READ)
        while True:
            for key, _ in self._selector.select():
                if key.fileobj is stop:
                    return
                with suppress(OSError):
                    key.data(key.fileobj)

    def _answer(self, server: socket.socket) -> None:
        data, client = server.recvfrom(4096)
        server.sendto(self._response(data).to_wire(), client)

    def _answer_by_tcp(self, listener: socket.socket) -> None:
        """Docker forwards a query by the client's protocol."""
        with listener.accept()[0] as connection, connection.makefile("rb") as stream:
            connection.settimeout(PATIENCE_S)
            if data := stream.read(int.from_bytes(stream.read(2))):
                connection.sendall(self._response(data).to_wire(prepend_length=True))

    def _response(self, data: bytes) -> dns.message.Message:
        query = dns.message.from_wire(data)
        question, answer = query.question[0], dns.message.make_response(query, recursion_available=True)
        name = question.name.to_text(omit_final_dot=True).lower()
        self.asked[name] += 1
        lines = self.records.get(name, [])
        if (address := address_of(name)) is not None:
            type = "AAAA" if ":" in address else "A"
            lines = [f"{name}. {type} {address}"] if question.rdtype.name == type else []
        elif not lines:
            answer.set_rcode(dns.rcode.NXDOMAIN)
        for owner, type, value in (line.split(None, 2) for line in lines):
            answer.answer.append(dns.rrset.from_text(owner, self.ttl_s, "IN", type, value))
        return answer

    def _accept(self, listener: socket.socket) -> None:
        self._selector.register(listener.accept()[0], selectors.EVENT_READ, self._echo)

    def _echo(self, connection: socket.socket) -> None:
        with suppress(OSError):
            if data := connection.recv(4096):
                connection.sendall(data)
                return
        self._selector.unregister(connection)
        connection.close()

    @contextmanager
    def serving(self, lab: Lab) -> Iterator[None]:
        """Serve during the block. DNS is at the fabric's address, which hosts and controllers reach."""
        server = netns.inside(lab.settings.fabric, lambda: socket.socket(type=socket.SOCK_DGRAM))
        server.bind((upstream_of(lab), 53))
        self._selector.register(server, selectors.EVENT_READ, self._answer)
        by_tcp = netns.inside(lab.settings.fabric, lambda: socket.create_server((upstream_of(lab), 53)))
        self._selector.register(by_tcp, selectors.EVENT_READ, self._answer_by_tcp)
        if lab.settings.outside:
            _route(lab)
            for listener in netns.inside(lab.outside.far, _listeners):
                self._selector.register(listener, selectors.EVENT_READ, self._accept)
        stop, stopping = socket.socketpair()
        thread = threading.Thread(target=self._serve, args=(stop,), daemon=True)
        thread.start()
        try:
            yield
        finally:
            stopping.close()
            thread.join()
            for key in list(self._selector.get_map().values()):
                cast(socket.socket, key.fileobj).close()
            self._selector.close()


def upstream_of(lab: Lab) -> str:
    """Return the address of the DNS server, for the option `dns_upstreams`."""
    return lab.settings.underlay_address(0)


def _route(lab: Lab) -> None:
    routes = [f"route add local {prefix} dev lo" for prefix in _PREFIXES]
    netns.ip_batch(routes, namespace=lab.outside.far)
    netns.configure(lab.outside.far, {"ipv6/ip_nonlocal_bind": 1})
    for prefix, far in zip(_PREFIXES, (FAR_V4, FAR_V6), strict=True):
        lab.outside.run("ip", "route", "add", prefix, "via", far)


def _listeners() -> list[socket.socket]:
    ports = (HTTPS, OTHER_PORT)
    return [socket.create_server(("", each), family=socket.AF_INET6, dualstack_ipv6=True) for each in ports]


def query(client: Client, name: str, type: str = "", *, by_tcp: bool = False) -> dns.message.Message:
    """Return the answer of the client's host. Without a type, the name's spelling decides."""
    asked = dns.message.make_query(name, type or ("AAAA" if name.startswith("v6-") else "A"))
    with client_socket(client, LINK_LOCAL_V4, socket.SOCK_STREAM if by_tcp else socket.SOCK_DGRAM) as opened:
        opened.settimeout(PATIENCE_S)
        opened.connect((LINK_LOCAL_V4, 53))
        opened.sendall(asked.to_wire(prepend_length=by_tcp))
        return dns.message.from_wire(opened.recv(65535)[2 * by_tcp :])


def resolve(client: Client, name: str, *, by_tcp: bool = False) -> str:
    """Return the last value of the answer, or its code if it has none."""
    answer = query(client, name, by_tcp=by_tcp)
    return answer.answer[-1][0].to_text() if answer.answer else dns.rcode.to_text(answer.rcode())


def connect(client: Client, address: str, port: int = HTTPS) -> socket.socket:
    """Return a connection. Raises OSError."""
    opened = client_socket(client, address, socket.SOCK_STREAM, PATIENCE_S)
    with ExitStack() as on_error:
        on_error.enter_context(opened)
        opened.connect((address, port))
        on_error.pop_all()
    return opened


def echoes(connection: socket.socket) -> bool:
    """Whether the server returns a byte. Raises OSError."""
    connection.sendall(b"?")
    return connection.recv(1) == b"?"


def retransmits(connection: socket.socket) -> int:
    """Return how many packets a connection has sent again, its SYN included."""
    info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TOTAL_RETRANSMITS.size)
    return int(_TOTAL_RETRANSMITS.unpack(info)[0])
