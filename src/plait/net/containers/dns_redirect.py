"""Sockets and nftables rules in a container's network namespace that take its queries to Docker's resolver.

    table plait-dns        to 127.0.0.11:53, unless a relay sends it --> DNAT to the servers' ports
    table plait-dns-guard  to any other port of 127.0.0.11 --> dropped, but for Docker's own names

Port 53 itself stays free for the container's own servers. The redirected datagrams have a conntrack zone of
their own, so a client that keeps its socket changes over at once, to Plait and back. Rewriting each packet
would do that, too, but current kernels refuse it in user namespaces.

A relayed query meets the container's own NAT, which may lead it to a DNS filter. That filter may ask
127.0.0.11 in turn. So the table remembers the start of such a question for a moment, and does not redirect it
again: the container's own rules tell the filter from its clients. For TCP, that covers all new connections.

The kernel removes the first table with the netlink socket that owns it (Linux 5.13), and lets no other socket
change it. nft(8) could not leave that socket behind. The guard exists twice: with an owner, against a
container that has NET_ADMIN, and without one, to outlast all processes.

Call `redirect`, `remove_guard` and `Guard()` inside the namespace. Everything raises OSError.
Source: include/uapi/linux/netfilter/nf_tables.h.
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

from plait.net.ip.netlink_messages import ACKNOWLEDGE, CREATE, Request, ask, attribute, commit, exchange

DOCKER = "127.0.0.11", 53
"""The address of Docker's resolver in each container."""
RELAY = "127.0.0.10"
"""The source address of the resolver's own sockets. Clients have 127.0.0.1."""
_REDIRECT, _GUARD = b"plait-dns\0", b"plait-dns-guard\0"

_BUFFER_BYTES = 1 << 20
_BACKLOG = 1024
_SO_RCVBUFFORCE, _NETLINK_NETFILTER = 33, 12
_SIOCSIFFLAGS, _LOOPBACK_UP = 0x8914, struct.pack("16sH22x", b"lo", 1)
_NFTABLES, _BATCH_BEGIN, _BATCH_END, _APPEND, _NESTED = 10, 16, 17, 0x800, 0x8000
_NEW_TABLE, _GET_TABLE, _DELETE_TABLE, _NEW_CHAIN, _NEW_RULE, _NEW_SET = 0, 1, 2, 3, 6, 9
_OWNER = 2
_BEFORE_TRACKER, _BEFORE_DOCKERS_NAT = (b"filter", 3, -310), (b"nat", 3, -110)
"""The type, hook and priority of chains."""
_BEHIND_NAT = b"filter", 3, -90
_END_OF_INPUT = b"filter", 1, (1 << 31) - 1
"""No later chain can rewrite a packet behind it: among equal priorities, the kernel runs the newest first."""
_DIRECTION, _ZONE, _DNAT = 1, 17, 1
_DIVERTED, _DIVERTED_MS = b"diverted\0", 2000
"""The set of the questions that the container's own NAT has taken from a relay."""
_TIMED_AND_DYNAMIC, _UPDATE, _INTEGER = 0x30, 1, 4
_KEY_BYTES = 8
_DROP, _ACCEPT = 0, 1
_VERDICT, _REGISTER = 0, 1
_IP, _TRANSPORT = 1, 2
_PROTOCOL, _SOURCE, _DESTINATION = (_IP, 9), (_IP, 12), (_IP, 16)
_SOURCE_PORT, _DESTINATION_PORT = (_TRANSPORT, 0), (_TRANSPORT, 2)
_PROTOCOLS = socket.IPPROTO_UDP, socket.IPPROTO_TCP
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
        owner = stack.enter_context(_netlink())
        made = Redirect(owner, *(stack.enter_context(socket.socket(type=kind)) for kind in kinds * 2))
        fcntl.ioctl(made.udp, _SIOCSIFFLAGS, _LOOPBACK_UP)  # Docker may not have done it yet.
        for opened, address in ((made.udp, DOCKER[0]), (made.tcp, DOCKER[0]), (made.relay, RELAY)):
            opened.bind((address, 0))
        for opened in (made.udp, made.relay):
            with suppress(PermissionError):  # The host is a container itself.
                opened.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _BUFFER_BYTES)
        made.tcp.listen(_BACKLOG)
        prepare(made.ports)
        _commit(owner, _redirect_table(made.ports))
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
        self.owner = _netlink()
        # The resolver may still hold the table of an earlier agent.
        self._owned = _GUARD[:-1] + f"-{os.urandom(4).hex()}\0".encode()
        self._in_use = threading.Lock()

    def set(self, guard: GuardRules) -> None:
        """Replace the rules. Any thread may call this. A kernel without owners still gets the other copy."""
        rules = list(_guard_rules(guard))
        with self._in_use:
            with suppress(BlockingIOError):
                while self.owner.recv(1, socket.MSG_DONTWAIT):
                    pass  # A refused transaction leaves a message for each of its requests.
            for table, flags in ((_GUARD, 0), (self._owned, _OWNER)):
                chain = _chain(table, b"queries\0", _END_OF_INPUT, rules)
                _commit(self.owner, [*_removal(table), _request(_NEW_TABLE, {1: table, 2: flags}), *chain])


def remove_guard() -> None:
    """Remove the guard's table that has no owner."""
    if _has_guard():
        with _netlink() as kernel:
            _commit(kernel, _removal(_GUARD))


def may_have_guard(made: Redirect) -> bool:
    """Whether the namespace of a new redirect has a guard's table, or the kernel does not tell.

    The request uses the redirect's socket, because closing another one may block for milliseconds.
    """
    kind, _, body = _request(_GET_TABLE, {1: _GUARD})
    (answer,) = exchange(made.owner, (kind, 0, body))
    return not isinstance(answer, FileNotFoundError)


def _removal(table: bytes) -> list[Request]:
    return [_request(kind, {1: table}) for kind in (_NEW_TABLE, _DELETE_TABLE)]


def _has_guard() -> bool:
    kind, _, body = _request(_GET_TABLE, {1: _GUARD})
    try:
        return bool(list(ask(_NETLINK_NETFILTER, kind, ACKNOWLEDGE, body)))
    except FileNotFoundError:
        return False


def _redirect_table(ports: Ports) -> Iterator[Request]:
    docker, dns_port = socket.inet_aton(DOCKER[0]), DOCKER[1].to_bytes(2)
    # Relays by TCP have the servers' address, because the listener has made their sockets.
    of_client = b"".join(_match(_SOURCE, relay, differs=True) for relay in (socket.inet_aton(RELAY), docker))
    is_request = _expression(b"ct", {1: _REGISTER, 2: _DIRECTION})
    is_request += _expression(b"cmp", {1: _REGISTER, 2: 0, 3: {1: b"\0"}})
    remember = _expression(b"dynset", {1: _DIVERTED, 3: _UPDATE, 4: _REGISTER})
    is_remembered = _expression(b"lookup", {1: _DIVERTED, 2: _REGISTER})
    notes, zones, translations = list[bytes](), [], []
    for protocol, port, relay in zip(_PROTOCOLS, ports, (socket.inet_aton(RELAY), docker), strict=True):
        carried, ours = _match(_PROTOCOL, bytes([protocol])), port.to_bytes(2)
        query = _match(_DESTINATION, docker) + carried + _match(_DESTINATION_PORT, dns_port) + of_client
        diverted = _match(_SOURCE, relay) + _match(_DESTINATION, docker, differs=True) + carried + is_request
        notes += (diverted + key + remember + _verdict(_ACCEPT) for key in _question_keys(protocol))
        exempt = [query + key + is_remembered + _verdict(_ACCEPT) for key in _question_keys(protocol)]
        to_server = _load(ours) + _expression(b"nat", {1: _DNAT, 2: socket.AF_INET, 5: _REGISTER})
        translations += [*exempt, query + to_server]
        if protocol == socket.IPPROTO_UDP:
            answer = _match(_SOURCE, docker) + carried + _match(_SOURCE_PORT, ours)
            in_zone = _load(struct.pack("=H", port)) + _expression(b"ct", {2: _ZONE, 4: _REGISTER})
            zones += [*exempt, query + in_zone, answer + in_zone]
    yield _request(_NEW_TABLE, {1: _REDIRECT, 2: _OWNER})
    # Without a size, the set starts small, and holds up to 65,535 keys. With that size, the kernel would
    # allocate 1 MB, and scan it every second. Source: Linux, `nft_rhash_init` and `nft_dynset_init`.
    keys: _Fields = {4: _INTEGER, 5: _KEY_BYTES, 11: _DIVERTED_MS.to_bytes(8)}
    yield _request(_NEW_SET, {1: _REDIRECT, 2: _DIVERTED, 3: _TIMED_AND_DYNAMIC, 10: 1, **keys})
    yield from _chain(_REDIRECT, b"zones\0", _BEFORE_TRACKER, zones)
    yield from _chain(_REDIRECT, b"queries\0", _BEFORE_DOCKERS_NAT, translations)
    yield from _chain(_REDIRECT, b"relayed\0", _BEHIND_NAT, notes)


def _question_keys(protocol: int) -> list[bytes]:
    """Return the expressions that load a key of `_DIVERTED`. The shortest question has five bytes."""
    if protocol == socket.IPPROTO_TCP:
        return [_load(b"\xff" * _KEY_BYTES)]
    starts = ({1: _REGISTER, 2: _TRANSPORT, 3: _NAME_AT, 4: size} for size in (_KEY_BYTES, 5))
    return [_expression(b"payload", {**start}) for start in starts]


def _guard_rules(guard: GuardRules) -> Iterator[bytes]:
    accept, drop = _verdict(_ACCEPT), _verdict(_DROP)
    yield _match(_DESTINATION, socket.inet_aton(DOCKER[0]), differs=True) + accept
    for protocol, port in zip(_PROTOCOLS, guard.ports, strict=True):
        yield _match(_PROTOCOL, bytes([protocol])) + _match(_DESTINATION_PORT, port.to_bytes(2)) + accept
    yield _match(_PROTOCOL, bytes([socket.IPPROTO_UDP]), differs=True) + drop
    names = sorted(fitting_names(guard.names or ()))
    for length in _LABEL_LENGTHS if guard.names is None else sorted(set(map(len, names))):
        has_length, end = _in_question(0, bytes([length])), 1 + length
        other_type = (_match((_TRANSPORT, _NAME_AT + end + 1), type, differs=True) for type in _ADDRESS_TYPES)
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
        _match((_TRANSPORT, _NAME_AT + offset + at), value[at:][:_REGISTER_BYTES]) for at in parts
    )


# -- nftables' messages. The keys are the numbers of NFTA_TABLE_*, NFTA_CHAIN_*, NFTA_PAYLOAD_* and so on.

_Fields = dict[int, "int | bytes | _Fields"]


def _chain(
    table: bytes, name: bytes, at: tuple[bytes, int, int], rules: Iterable[bytes]
) -> Iterator[Request]:
    yield _request(_NEW_CHAIN, {1: table, 3: name, 4: {1: at[1], 2: at[2]}, 7: at[0] + b"\0"})
    for expressions in rules:
        yield _request(_NEW_RULE, {1: table, 2: name, 4 | _NESTED: expressions})


@lru_cache(maxsize=256)
def _match(field: tuple[int, int], value: bytes, *, differs: bool = False) -> bytes:
    loaded = _expression(b"payload", {1: _REGISTER, 2: field[0], 3: field[1], 4: len(value)})
    return loaded + _expression(b"cmp", {1: _REGISTER, 2: int(differs), 3: {1: value}})


def _load(value: bytes) -> bytes:
    return _expression(b"immediate", {1: _REGISTER, 2: {1: value}})


@lru_cache
def _verdict(code: int) -> bytes:
    return _expression(b"immediate", {1: _VERDICT, 2: {2: {1: code}}})


def _expression(name: bytes, fields: _Fields) -> bytes:
    return _encoded({1: {1: name + b"\0", 2: fields}})


def _encoded(fields: _Fields) -> bytes:
    return b"".join(
        attribute(kind | _NESTED, _encoded(value))
        if isinstance(value, dict)
        else attribute(kind, struct.pack("!i", value) if isinstance(value, int) else value)
        for kind, value in fields.items()
    )


def _request(kind: int, fields: _Fields) -> Request:
    flags = {_NEW_RULE: CREATE | _APPEND, _DELETE_TABLE: 0}.get(kind, CREATE)
    return _NFTABLES << 8 | kind, flags, struct.pack("!BBH", socket.AF_INET, 0, 0) + _encoded(fields)


def _netlink() -> socket.socket:
    return socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER)


def _commit(kernel: socket.socket, requests: Iterable[Request]) -> None:
    subsystem = struct.pack("!BBH", socket.AF_UNSPEC, 0, _NFTABLES)
    commit(kernel, [(_BATCH_BEGIN, 0, subsystem), *requests, (_BATCH_END, 0, subsystem)])
