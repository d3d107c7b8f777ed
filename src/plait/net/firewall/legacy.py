"""Detects changes of iptables-legacy, which sends no notifications, without starting a process.

Source: include/uapi/linux/netfilter_ipv4/ip_tables.h and netfilter_ipv6/ip6_tables.h.
"""

import ctypes
import socket
import struct
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

_GET_INFO, _GET_ENTRIES = 64, 65
_INFO = struct.Struct("32s48xI")  # ipt_getinfo: name, hooks and the number of entries, their size
_ENTRIES = struct.Struct("32sI0Q")  # ipt_get_entries: name, size
_OFFSETS = struct.Struct("4xHH")  # Behind an entry's addresses: the offsets of its target and of the next one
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


def outline() -> list[bytes]:
    """Return the addresses, devices, sizes and verdicts of the filter tables' rules, without counters."""
    found: list[bytes] = []
    for each in _FAMILIES:
        # A table that changes between the two requests is refused, which changes the outline, too.
        with suppress(OSError):
            # To ask for a table that is not in use would create it.
            if "filter" in Path("/proc/thread-self/net", each.names).read_text().split():
                found += _rules(each)
    return found


def _rules(of: _Family) -> list[bytes]:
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
