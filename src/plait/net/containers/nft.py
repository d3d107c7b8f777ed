"""The messages of nftables, for rules that nft(8) can't write: it is slow, and can't leave an owner behind.

A rule is its expressions in a row. Names end with a zero byte. The keys of `Fields` are the numbers of
NFTA_TABLE_*, NFTA_CHAIN_*, NFTA_PAYLOAD_* and so on. Functions that reach the kernel raise OSError.
Source: include/uapi/linux/netfilter/nf_tables.h.
"""

import socket
import struct
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import lru_cache
from typing import NamedTuple

from plait.net.ip import netlink_messages
from plait.net.ip.netlink_messages import ACKNOWLEDGE, CREATE, DUMP, Request, ask, attribute, attributes

NETLINK = 12
INET = 1
"""The family of tables for both versions of IP. Only it has the hooks of both IP and devices."""
OWNER = 2
DROP, ACCEPT = 0, 1
REGISTER = 1
IP, TRANSPORT = 1, 2
PROTOCOL, SOURCE, DESTINATION = (IP, 9), (IP, 12), (IP, 16)
SOURCE_PORT, DESTINATION_PORT = (TRANSPORT, 0), (TRANSPORT, 2)
LOOPBACK = 5
"""The hook `ingress` of the family `INET`, on the device `lo`."""
GET_TABLE, DELETE_CHAIN, DELETE_RULES = 1, 5, 8

_NFTABLES, _BATCH_BEGIN, _BATCH_END, _APPEND, _NESTED = 10, 16, 17, 0x800, 0x8000
_NEW_TABLE, _DELETE_TABLE, _NEW_CHAIN, _NEW_RULE, _GET_RULE, _NEW_SET, _GET_GENERATION = 0, 2, 3, 6, 7, 9, 16
_FLAGS = {_NEW_TABLE: CREATE, _NEW_CHAIN: CREATE, _NEW_SET: CREATE, _NEW_RULE: CREATE | _APPEND}
_TIMED_AND_DYNAMIC, _UPDATE, _DELETE = 0x30, 1, 2
_INTEGER, _PORT = 4, 13
"""Types of keys. nft(8) can't restore its listing of a set of integers."""
_VERDICT = 0
_HEADER = struct.Struct("!BBH")  # nfgenmsg: family, version, subsystem

Field = tuple[int, int]
"""A header, and an offset in it."""
Fields = dict[int, "int | bytes | Fields"]


class Table(NamedTuple):
    """The requests that change one table."""

    name: bytes
    family: int = socket.AF_INET

    def request(self, kind: int, fields: Fields) -> Request:
        body = _HEADER.pack(self.family, 0, 0) + _encoded({1: self.name, **fields})
        return _NFTABLES << 8 | kind, _FLAGS.get(kind, 0), body

    def creation(self, flags: int = 0) -> Request:
        return self.request(_NEW_TABLE, {2: flags})

    def removal(self) -> list[Request]:
        """The table need not exist."""
        return [self.request(kind, {}) for kind in (_NEW_TABLE, _DELETE_TABLE)]

    def chain(self, name: bytes, at: tuple[bytes, int, int], rules: Iterable[bytes]) -> Iterator[Request]:
        """`at`: its type, hook and priority."""
        device: Fields = {3: b"lo\0"} if at[1] == LOOPBACK else {}
        yield self.request(_NEW_CHAIN, {3: name, 4: {1: at[1], 2: at[2], **device}, 7: at[0] + b"\0"})
        yield from (self.rule(name, expressions) for expressions in rules)

    def rule(self, chain: bytes, expressions: bytes) -> Request:
        return self.request(_NEW_RULE, {2: chain, 4 | _NESTED: expressions})

    def timed_set(self, name: bytes, *, key_bytes: int, timeout_ms: int) -> Request:
        # Without a size, the set starts small, and holds up to 65,535 keys. With that size, the kernel would
        # allocate 1 MB, and scan it every second. Source: Linux, `nft_rhash_init` and `nft_dynset_init`.
        keys: Fields = {4: _PORT if key_bytes == 2 else _INTEGER, 5: key_bytes, 11: timeout_ms.to_bytes(8)}
        return self.request(_NEW_SET, {2: name, 3: _TIMED_AND_DYNAMIC, 10: 1, **keys})


# -- expressions


def expression(name: bytes, fields: Fields) -> bytes:
    return _encoded({1: {1: name + b"\0", 2: fields}})


def load(value: bytes) -> bytes:
    return expression(b"immediate", {1: REGISTER, 2: {1: value}})


def read(field: Field, size_bytes: int) -> bytes:
    return expression(b"payload", {1: REGISTER, 2: field[0], 3: field[1], 4: size_bytes})


def compare(value: bytes, *, differs: bool = False) -> bytes:
    return expression(b"cmp", {1: REGISTER, 2: int(differs), 3: {1: value}})


@lru_cache(maxsize=256)
def match(field: Field, value: bytes, *, differs: bool = False) -> bytes:
    return read(field, len(value)) + compare(value, differs=differs)


@lru_cache
def verdict(code: int) -> bytes:
    return expression(b"immediate", {1: _VERDICT, 2: {2: {1: code}}})


def remember(timed_set: bytes) -> bytes:
    return expression(b"dynset", {1: timed_set, 3: _UPDATE, 4: REGISTER})


def forget(timed_set: bytes) -> bytes:
    return expression(b"dynset", {1: timed_set, 3: _DELETE, 4: REGISTER})


def is_in(timed_set: bytes) -> bytes:
    return expression(b"lookup", {1: timed_set, 2: REGISTER})


def _encoded(fields: Fields) -> bytes:
    return b"".join(
        attribute(kind | _NESTED, _encoded(value))
        if isinstance(value, dict)
        else attribute(kind, struct.pack("!i", value) if isinstance(value, int) else value)
        for kind, value in fields.items()
    )


def decoded(data: bytes) -> dict[int, bytes]:
    return {kind & ~_NESTED: value for kind, value in attributes(data)}


# -- the kernel, in the calling thread's namespace


def connect() -> socket.socket:
    return socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK)


def commit(kernel: socket.socket, requests: Iterable[Request], *, generation: bytes = b"") -> None:
    """Apply all requests or none. If the rules have changed since `generation`, the error is ERESTART."""
    with suppress(BlockingIOError):
        while kernel.recv(1, socket.MSG_DONTWAIT):
            pass  # A refused transaction leaves a message for each of its requests.
    subsystem = _HEADER.pack(socket.AF_UNSPEC, 0, _NFTABLES)
    begin = subsystem + (attribute(1, generation) if generation else b"")
    netlink_messages.commit(kernel, [(_BATCH_BEGIN, 0, begin), *requests, (_BATCH_END, 0, subsystem)])


def generation() -> bytes:
    """Return the number that changes with each transaction."""
    ((_, body),) = ask(NETLINK, _NFTABLES << 8 | _GET_GENERATION, ACKNOWLEDGE, bytes(_HEADER.size))
    return decoded(body[_HEADER.size :])[1]


def rules() -> Iterator[tuple[Table, bytes, list[tuple[bytes, dict[int, bytes]]]]]:
    """Yield the table and the chain of each rule, and the names and fields of its expressions."""
    for _, body in ask(NETLINK, _NFTABLES << 8 | _GET_RULE, DUMP, bytes(_HEADER.size)):
        rule = decoded(body[_HEADER.size :])
        listed = (decoded(element) for _, element in attributes(rule.get(4, b"")))
        expressions = [(element[1][:-1], decoded(element.get(2, b""))) for element in listed]
        yield Table(rule[1], body[0]), rule[2], expressions
