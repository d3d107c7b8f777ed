"""Detects changes of iptables-legacy, which sends no notifications, without starting a process.

Source: include/uapi/linux/netfilter_ipv4/ip_tables.h and netfilter_ipv6/ip6_tables.h.
"""

import ctypes
import socket
import struct
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

_GET_INFO, _GET_ENTRIES = 64, 65
_INFO = struct.Struct("32s48xI")  # ipt_getinfo: name, hooks and the number of entries, their size
_ENTRIES = struct.Struct("32sI0Q")  # ipt_get_entries: name, size
_OFFSETS = struct.Struct("4xHH")  # Behind an entry's addresses: the offsets of its target and of the next one
_RULES_PER_POLL = 500
_VERDICT_BYTES = 36
"""A target's size, name and verdict."""


class _Family(NamedTuple):
    names: str
    family: int
    level: int
    addresses_bytes: int


_FAMILIES = (
    _Family("ip_tables_names", socket.AF_INET, socket.IPPROTO_IP, 84),
    _Family("ip6_tables_names", socket.AF_INET6, socket.IPPROTO_IPV6, 136),
)


class Snapshot:
    """The filter tables at one moment.

    Adding or removing a rule changes a table's size, which is cheap to read. Only a new policy or a replaced
    rule needs all rules, and a long table has them compared less often.
    """

    def __init__(self) -> None:
        self._sizes, self._rules = _of_tables(_sizes), _of_tables(_rules)
        self._polls = 0

    def is_outdated(self) -> bool:
        if _of_tables(_sizes) != self._sizes:
            return True
        self._polls += 1
        if self._polls * _RULES_PER_POLL < len(self._rules):
            return False
        self._polls = 0
        return _of_tables(_rules) != self._rules


def is_in_use() -> bool:
    """Whether this thread's namespace has any table of iptables-legacy. Raises OSError."""
    lists = (Path("/proc/thread-self/net", family.names) for family in _FAMILIES)
    return any(names.exists() and names.read_text() for names in lists)


def _of_tables(read: Callable[[_Family], list[bytes]]) -> list[bytes]:
    found: list[bytes] = []
    for each in _FAMILIES:
        # A table that changes between two requests is refused, which changes the result, too.
        with suppress(OSError):
            # To ask for a table that is not in use would create it.
            if "filter" in Path("/proc/thread-self/net", each.names).read_text().split():
                found += read(each)
    return found


def _sizes(of: _Family) -> list[bytes]:
    with socket.socket(of.family, socket.SOCK_RAW, socket.IPPROTO_RAW) as raw:
        return [_ask(raw, of.level, _GET_INFO, _INFO.pack(b"filter", 0))]


def _rules(of: _Family) -> list[bytes]:
    """Return the addresses, devices, sizes and verdicts of the rules, without counters."""
    with socket.socket(of.family, socket.SOCK_RAW, socket.IPPROTO_RAW) as raw:
        _, size = _INFO.unpack(_ask(raw, of.level, _GET_INFO, _INFO.pack(b"filter", 0)))
        table = _ask(raw, of.level, _GET_ENTRIES, _ENTRIES.pack(b"filter", size) + bytes(size))
    found, at = [], _ENTRIES.size
    while at < len(table):
        target, following = _OFFSETS.unpack_from(table, at + of.addresses_bytes)
        head = table[at : at + of.addresses_bytes + _OFFSETS.size]
        found.append(head + table[at + target : at + target + _VERDICT_BYTES])
        at += following
    return found


def _ask(raw: socket.socket, level: int, option: int, request: bytes) -> bytes:
    """Python's getsockopt can't pass a request."""
    buffer, size = ctypes.create_string_buffer(request, len(request)), ctypes.c_uint(len(request))
    if ctypes.CDLL(None, use_errno=True).getsockopt(raw.fileno(), level, option, buffer, ctypes.byref(size)):
        raise OSError(ctypes.get_errno(), "iptables-legacy can't be read")
    return buffer.raw
