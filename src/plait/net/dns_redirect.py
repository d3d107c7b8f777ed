"""Sockets and nftables rules in a container's network namespace that take its queries to Docker's resolver.

    table plait-dns        to 127.0.0.11:53, unless a relay sends it --> DNAT to the servers' ports
    table plait-dns-guard  to any other port of 127.0.0.11 --> dropped, but for a name without a dot

Port 53 itself stays free for the container's own servers. The redirected packets have a conntrack zone of
their own, so a client that keeps its socket changes over at once, to Plait and back. Rewriting each packet
would do that, too, but current kernels refuse it in user namespaces.

The kernel removes the first table with the netlink socket that owns it (Linux 5.13); the guard stays. nft(8)
could not leave that socket behind.

Call `redirect` and `set_guard` inside the namespace. They raise OSError.
Source: include/uapi/linux/netfilter/nf_tables.h.
"""

import fcntl
import os
import re
import socket
import struct
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, suppress
from typing import NamedTuple

from plait.net.netlink_messages import ACKNOWLEDGE, CREATE, Request, ask, attribute, commit

DOCKER = "127.0.0.11", 53
"""The address of Docker's resolver in each container."""
_RELAY = "127.0.0.10"
_REDIRECT, _GUARD = b"plait-dns\0", b"plait-dns-guard\0"

_BUFFER_BYTES = 1 << 20
_BACKLOG = 1024
_SO_RCVBUFFORCE, _NETLINK_NETFILTER = 33, 12
_SIOCSIFFLAGS, _LOOPBACK_UP = 0x8914, struct.pack("16sH22x", b"lo", 1)
_NFTABLES, _BATCH_BEGIN, _BATCH_END, _APPEND, _NESTED = 10, 16, 17, 0x800, 0x8000
_NEW_TABLE, _GET_TABLE, _DELETE_TABLE, _NEW_CHAIN, _NEW_RULE = 0, 1, 2, 3, 6
_OWNER = 2
_BEFORE_TRACKER, _BEFORE_DOCKERS_NAT, _INPUT = (b"filter", 3, -310), (b"nat", 3, -110), (b"filter", 1, 0)
"""The type, hook and priority of chains."""
_ZONE, _DNAT = 17, 1
_DROP, _ACCEPT = 0, 1
_VERDICT, _REGISTER = 0, 1
_IP, _TRANSPORT = 1, 2
_PROTOCOL, _SOURCE, _DESTINATION = (_IP, 9), (_IP, 12), (_IP, 16)
_SOURCE_PORT, _DESTINATION_PORT = (_TRANSPORT, 0), (_TRANSPORT, 2)
_PROTOCOLS = socket.IPPROTO_UDP, socket.IPPROTO_TCP
_NAME_AT = 20
"""Behind the headers of UDP and DNS."""
_LABEL_LENGTHS = range(1, 64)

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


def redirect() -> Redirect:
    """Redirect the queries to new sockets, until these are closed."""
    with ExitStack() as stack:
        kinds = socket.SOCK_DGRAM, socket.SOCK_STREAM
        owner = stack.enter_context(_netlink())
        made = Redirect(owner, *(stack.enter_context(socket.socket(type=kind)) for kind in kinds * 2))
        fcntl.ioctl(made.udp, _SIOCSIFFLAGS, _LOOPBACK_UP)  # Docker may not have done it yet.
        for opened, address in ((made.udp, DOCKER[0]), (made.tcp, DOCKER[0]), (made.relay, _RELAY)):
            opened.bind((address, 0))
        for opened in (made.udp, made.relay):
            with suppress(PermissionError):  # The host is a container itself.
                opened.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _BUFFER_BYTES)
        made.tcp.listen(_BACKLOG)
        _commit(owner, _redirect_table(made.ports))
        stack.pop_all()
    return made


def set_guard(ports: Ports | None) -> None:
    """Keep names with a dot from all servers but those at `ports`; None removes the guard."""
    if ports is None and not _has_guard():
        return
    emptied = [_request(kind, {1: _GUARD}) for kind in (_NEW_TABLE, _DELETE_TABLE)]
    with _netlink() as kernel:
        _commit(kernel, [*emptied, *(() if ports is None else _guard_table(ports))])


def _has_guard() -> bool:
    kind, _, body = _request(_GET_TABLE, {1: _GUARD})
    try:
        return bool(list(ask(_NETLINK_NETFILTER, kind, ACKNOWLEDGE, body)))
    except FileNotFoundError:
        return False


def _redirect_table(ports: Ports) -> Iterator[Request]:
    docker, dns_port = socket.inet_aton(DOCKER[0]), DOCKER[1].to_bytes(2)
    # Relays by TCP have the servers' address, because the listener has made their sockets.
    of_client = b"".join(_match(_SOURCE, relay, differs=True) for relay in (socket.inet_aton(_RELAY), docker))
    zones, translations = [], []
    for protocol, port in zip(_PROTOCOLS, ports, strict=True):
        carried, ours = _match(_PROTOCOL, bytes([protocol])), port.to_bytes(2)
        query = _match(_DESTINATION, docker) + carried + _match(_DESTINATION_PORT, dns_port) + of_client
        answer = _match(_SOURCE, docker) + carried + _match(_SOURCE_PORT, ours)
        in_zone = _load(struct.pack("=H", port)) + _expression(b"ct", {2: _ZONE, 4: _REGISTER})
        zones += [query + in_zone, answer + in_zone]
        to_server = _load(ours) + _expression(b"nat", {1: _DNAT, 2: socket.AF_INET, 5: _REGISTER})
        translations.append(query + to_server)
    yield _request(_NEW_TABLE, {1: _REDIRECT, 2: _OWNER})
    yield from _chain(_REDIRECT, b"zones\0", _BEFORE_TRACKER, zones)
    yield from _chain(_REDIRECT, b"queries\0", _BEFORE_DOCKERS_NAT, translations)


def _guard_table(ports: Ports) -> Iterator[Request]:
    accepted = [_match(_DESTINATION, socket.inet_aton(DOCKER[0]), differs=True)]
    for protocol, port in zip(_PROTOCOLS, ports, strict=True):
        accepted.append(_match(_PROTOCOL, bytes([protocol])) + _match(_DESTINATION_PORT, port.to_bytes(2)))
    for length in _LABEL_LENGTHS:
        label = _match((_TRANSPORT, _NAME_AT), bytes([length]))
        end = _match((_TRANSPORT, _NAME_AT + 1 + length), b"\0")
        accepted.append(_match(_PROTOCOL, bytes([socket.IPPROTO_UDP])) + label + end)
    rules = [*(matches + _verdict(_ACCEPT) for matches in accepted), _verdict(_DROP)]
    yield _request(_NEW_TABLE, {1: _GUARD})
    yield from _chain(_GUARD, b"queries\0", _INPUT, rules)


# -- nftables' messages. The keys are the numbers of NFTA_TABLE_*, NFTA_CHAIN_*, NFTA_PAYLOAD_* and so on.

_Fields = dict[int, "int | bytes | _Fields"]


def _chain(
    table: bytes, name: bytes, at: tuple[bytes, int, int], rules: Iterable[bytes]
) -> Iterator[Request]:
    yield _request(_NEW_CHAIN, {1: table, 3: name, 4: {1: at[1], 2: at[2]}, 7: at[0] + b"\0"})
    for expressions in rules:
        yield _request(_NEW_RULE, {1: table, 2: name, 4 | _NESTED: expressions})


def _match(field: tuple[int, int], value: bytes, *, differs: bool = False) -> bytes:
    loaded = _expression(b"payload", {1: _REGISTER, 2: field[0], 3: field[1], 4: len(value)})
    return loaded + _expression(b"cmp", {1: _REGISTER, 2: int(differs), 3: {1: value}})


def _load(value: bytes) -> bytes:
    return _expression(b"immediate", {1: _REGISTER, 2: {1: value}})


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
