"""Sockets and nftables rules in a container's network namespace that take its queries to Docker's resolver.

    table plait-dns        to 127.0.0.11:53, unless a relay sends it --> DNAT to the servers' ports
    table plait-dns-guard  to any other port of 127.0.0.11 --> dropped, but for Docker's own names

Port 53 itself stays free for the container's own servers. The redirected datagrams have a conntrack zone of
their own, so a client that keeps its socket changes over at once, to Plait and back. This NAT works in every
namespace. `dns_stateless.py` replaces it later where it can.

A relayed query meets the container's own NAT, which may lead it to a DNS filter. That filter may ask
127.0.0.11 in turn. So the table remembers the start of such a question for a moment, and does not redirect it
again: the container's own rules tell the filter from its clients. For TCP, that covers all new connections.

The kernel removes the first table with the netlink socket that owns it (Linux 5.13), and lets no other socket
change it. nft(8) could not leave that socket behind. The guard exists twice: with an owner, against a
container that has NET_ADMIN, and without one, to outlast all processes.

Call `redirect`, `remove_guard` and `Guard()` inside the namespace. Everything raises OSError.
"""

import fcntl
import os
import re
import socket
import struct
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, suppress
from functools import lru_cache
from typing import NamedTuple

from plait.net.containers import nft
from plait.net.ip.netlink_messages import ACKNOWLEDGE, Request, ask, exchange

DOCKER = "127.0.0.11", 53
"""The address of Docker's resolver in each container."""
RELAY = "127.0.0.10"
"""The source address of the resolver's own sockets. Clients have 127.0.0.1."""
RELAYS = socket.inet_aton(RELAY), socket.inet_aton(DOCKER[0])
"""The sources of relayed queries by UDP and TCP. The listener has made the sockets for TCP."""
REDIRECT, _GUARD = nft.Table(b"plait-dns\0"), nft.Table(b"plait-dns-guard\0")

_BUFFER_BYTES = 1 << 20
_BACKLOG = 1024
_SO_RCVBUFFORCE = 33
_SIOCSIFFLAGS, _LOOPBACK_UP = 0x8914, struct.pack("16sH22x", b"lo", 1)
BEFORE_TRACKER, _BEFORE_DOCKERS_NAT = (b"filter", 3, -310), (b"nat", 3, -110)
"""The type, hook and priority of chains."""
_BEHIND_NAT = b"filter", 3, -90
_END_OF_INPUT = b"filter", 1, (1 << 31) - 1
"""No later chain can rewrite a packet behind it: among equal priorities, the kernel runs the newest first."""
_DIRECTION, _ZONE, _DNAT = 1, 17, 1
DIVERTED, _DIVERTED_MS = b"diverted\0", 2000
"""The set of the questions that the container's own NAT has taken from a relay."""
_KEY_BYTES = 8
PROTOCOLS = socket.IPPROTO_UDP, socket.IPPROTO_TCP
_NAME_AT = 20
"""Behind the headers of UDP and DNS."""
_LABEL_LENGTHS = range(1, 64)
_ADDRESS_TYPES = b"\0\x01", b"\0\x1c"
"""A and AAAA. Docker forwards most other types, even for its own names."""
_REGISTER_BYTES = 16
_MOST_NAMES = 256
"""A transaction must fit into a socket's buffer."""

Ports = tuple[int, int]
"""The servers' ports for UDP and TCP."""


class Redirect(NamedTuple):
    """The owner of the table, the two servers, a relay to Docker by UDP, and an unused socket for TCP."""

    owner: socket.socket
    udp: socket.socket
    tcp: socket.socket
    relay: socket.socket
    spare: socket.socket

    @property
    def ports(self) -> Ports:
        return self.udp.getsockname()[1], self.tcp.getsockname()[1]

    def close(self) -> None:
        """Close all sockets. For the last copy of the owner, the kernel blocks for some milliseconds."""
        for opened in self:
            opened.close()


def is_supported() -> bool:
    """Whether this kernel's version has tables with an owner."""
    return tuple(map(int, re.findall(r"\d+", os.uname().release)[:2])) >= (5, 13)


def redirect(prepare: Callable[[Ports], None] = lambda ports: None) -> Redirect:
    """Redirect the queries to new sockets, until these are closed. `prepare` gets their ports first."""
    with ExitStack() as stack:
        kinds = socket.SOCK_DGRAM, socket.SOCK_STREAM
        owner = stack.enter_context(nft.connect())
        made = Redirect(owner, *(stack.enter_context(socket.socket(type=kind)) for kind in kinds * 2))
        fcntl.ioctl(made.udp, _SIOCSIFFLAGS, _LOOPBACK_UP)  # Docker may not have done it yet.
        for opened, address in ((made.udp, DOCKER[0]), (made.tcp, DOCKER[0]), (made.relay, RELAY)):
            opened.bind((address, 0))
        for opened in (made.udp, made.relay):
            with suppress(PermissionError):  # The host is a container itself.
                opened.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _BUFFER_BYTES)
        made.tcp.listen(_BACKLOG)
        prepare(made.ports)
        nft.commit(owner, _redirect_table(made.ports))
        stack.pop_all()
    return made


class GuardRules(NamedTuple):
    """Only the servers at `ports` get queries, except those for the addresses of `names`.

    These are single labels; None: any single label.
    """

    ports: Ports
    names: frozenset[bytes] | None


def fitting_names(names: Iterable[bytes]) -> frozenset[bytes]:
    """Return the names that a guard has room for: the shortest."""
    return frozenset(sorted(names, key=lambda name: (len(name), name))[:_MOST_NAMES])


class Guard:
    """A namespace's guard. The container can't remove it while any process has the socket `owner`."""

    def __init__(self) -> None:
        self.owner = nft.connect()
        # The resolver may still hold the table of an earlier agent.
        self._owned = nft.Table(_GUARD.name[:-1] + f"-{os.urandom(4).hex()}\0".encode())
        self._in_use = threading.Lock()

    def set(self, guard: GuardRules) -> None:
        """Replace the rules. Any thread may call this. A kernel without owners still gets the other copy."""
        rules = list(_guard_rules(guard))
        with self._in_use:
            for table, flags in ((_GUARD, 0), (self._owned, nft.OWNER)):
                chain = table.chain(b"queries\0", _END_OF_INPUT, rules)
                nft.commit(self.owner, [*table.removal(), table.creation(flags), *chain])


def remove_guard() -> None:
    """Remove the guard's table that has no owner."""
    if _has_guard():
        with nft.connect() as kernel:
            nft.commit(kernel, _GUARD.removal())


def may_have_guard(made: Redirect) -> bool:
    """Whether the namespace of a new redirect has a guard's table, or the kernel does not tell.

    The request uses the redirect's socket, because closing another one may block for milliseconds.
    """
    kind, _, body = _GUARD.request(nft.GET_TABLE, {})
    (answer,) = exchange(made.owner, (kind, 0, body))
    return not isinstance(answer, FileNotFoundError)


def _has_guard() -> bool:
    kind, _, body = _GUARD.request(nft.GET_TABLE, {})
    try:
        return bool(list(ask(nft.NETLINK, kind, ACKNOWLEDGE, body)))
    except FileNotFoundError:
        return False


def _redirect_table(ports: Ports) -> Iterator[Request]:
    docker, dns_port = socket.inet_aton(DOCKER[0]), DOCKER[1].to_bytes(2)
    of_client = b"".join(nft.match(nft.SOURCE, relay, differs=True) for relay in RELAYS)
    is_request = nft.expression(b"ct", {1: nft.REGISTER, 2: _DIRECTION})
    is_request += nft.expression(b"cmp", {1: nft.REGISTER, 2: 0, 3: {1: b"\0"}})
    remember, is_remembered = nft.remember(DIVERTED), nft.is_in(DIVERTED)
    notes, zones, translations = list[bytes](), [], []
    for protocol, port, relay in zip(PROTOCOLS, ports, RELAYS, strict=True):
        carried, ours = nft.match(nft.PROTOCOL, bytes([protocol])), port.to_bytes(2)
        query = (
            nft.match(nft.DESTINATION, docker)
            + carried
            + nft.match(nft.DESTINATION_PORT, dns_port)
            + of_client
        )
        diverted = (
            nft.match(nft.SOURCE, relay)
            + nft.match(nft.DESTINATION, docker, differs=True)
            + carried
            + is_request
        )
        notes += (diverted + key + remember + nft.verdict(nft.ACCEPT) for key in question_keys(protocol))
        exempt = [query + key + is_remembered + nft.verdict(nft.ACCEPT) for key in question_keys(protocol)]
        to_server = nft.load(ours) + nft.expression(b"nat", {1: _DNAT, 2: socket.AF_INET, 5: nft.REGISTER})
        translations += [*exempt, query + to_server]
        if protocol == socket.IPPROTO_UDP:
            answer = nft.match(nft.SOURCE, docker) + carried + nft.match(nft.SOURCE_PORT, ours)
            in_zone = nft.load(struct.pack("=H", port)) + nft.expression(b"ct", {2: _ZONE, 4: nft.REGISTER})
            zones += [*exempt, query + in_zone, answer + in_zone]
    yield REDIRECT.creation(nft.OWNER)
    yield diverted_set(REDIRECT)
    yield from REDIRECT.chain(b"zones\0", BEFORE_TRACKER, zones)
    yield from REDIRECT.chain(b"queries\0", _BEFORE_DOCKERS_NAT, translations)
    yield from REDIRECT.chain(b"relayed\0", _BEHIND_NAT, notes)


def diverted_set(table: nft.Table) -> Request:
    """Return the request that creates the set `DIVERTED`."""
    return table.timed_set(DIVERTED, key_bytes=_KEY_BYTES, timeout_ms=_DIVERTED_MS)


def question_keys(protocol: int) -> list[bytes]:
    """Return the expressions that load a key of `DIVERTED`. The shortest question has five bytes."""
    if protocol == socket.IPPROTO_TCP:
        return [nft.load(b"\xff" * _KEY_BYTES)]
    return [nft.read((nft.TRANSPORT, _NAME_AT), size) for size in (_KEY_BYTES, 5)]


def _guard_rules(guard: GuardRules) -> Iterator[bytes]:
    accept, drop = nft.verdict(nft.ACCEPT), nft.verdict(nft.DROP)
    yield nft.match(nft.DESTINATION, socket.inet_aton(DOCKER[0]), differs=True) + accept
    for protocol, port in zip(PROTOCOLS, guard.ports, strict=True):
        yield (
            nft.match(nft.PROTOCOL, bytes([protocol]))
            + nft.match(nft.DESTINATION_PORT, port.to_bytes(2))
            + accept
        )
    yield nft.match(nft.PROTOCOL, bytes([socket.IPPROTO_UDP]), differs=True) + drop
    names = sorted(fitting_names(guard.names or ()))
    for length in _LABEL_LENGTHS if guard.names is None else sorted(set(map(len, names))):
        has_length, end = _in_question(0, bytes([length])), 1 + length
        other_type = (
            nft.match((nft.TRANSPORT, _NAME_AT + end + 1), type, differs=True) for type in _ADDRESS_TYPES
        )
        yield has_length + b"".join(other_type) + drop
        if guard.names is None:
            yield has_length + _in_question(end, b"\0") + accept
    for name in names:
        # The last byte begins the type. Docker takes a question that ends before it for one of type 0.
        yield _in_question(0, bytes([len(name)]) + name + b"\0\0") + accept
    yield drop


@lru_cache(maxsize=1024)
def _in_question(offset: int, value: bytes) -> bytes:
    parts = range(0, len(value), _REGISTER_BYTES)
    return b"".join(
        nft.match((nft.TRANSPORT, _NAME_AT + offset + at), value[at:][:_REGISTER_BYTES]) for at in parts
    )
