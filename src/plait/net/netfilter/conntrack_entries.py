"""Read, pin and replace single TCP entries of the kernel's connection tracker, by ctnetlink.

A pinned entry has a fixed timeout. The kernel lets nobody change or unpin it, or reset its sequence numbers,
so it is replaced by a new entry. Calls take microseconds, and raise OSError.
Source: include/uapi/linux/netfilter/nfnetlink_conntrack.h and nf_conntrack_tcp.h.
"""

import errno
import socket
from collections.abc import Collection, Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from plait.net.ip.netlink_messages import (
    ACKNOWLEDGE,
    CREATE,
    EXCLUSIVELY,
    Request,
    attribute,
    attributes,
    exchange,
)

PINNED_S = 20 * 86_400
"""The kernel counts at most 2 ** 31 ticks, which may be milliseconds."""

_NETLINK_NETFILTER = 12
_NEW, _GET, _DELETE = (1 << 8 | message for message in range(3))
_NESTED, _KIND = 0x8000, 0x3FFF
_ORIGINAL, _REPLY, _STATUS, _PROTOINFO, _HELPER, _NAT_SOURCE, _TIMEOUT, _MARK = range(1, 9)  # CTA_*
_ID, _NAT_DESTINATION, _MASTER, _ZONE, _LABELS = 12, 13, 14, 18, 22
_ASSURED, _SNAT, _DNAT, _FIXED_TIMEOUT = 1 << 2, 1 << 4, 1 << 5, 1 << 10  # IPS_*
_TCP, _STATE, _SCALES, _FLAGS = 1, 1, (2, 3), (4, 5)  # CTA_PROTOINFO_TCP*; the pairs: original, reply
_WINDOW_SCALE, _LIBERAL, _UNACKNOWLEDGED, _HAS_ACK = 0x01, 0x08, 0x10, 0x20  # IP_CT_TCP_FLAG_*
_LARGEST_SCALE, _LAST_ZONE = 14, 0xFFFF
_STATES = ("close", "syn_sent", "syn_recv", "established", "fin_wait", "close_wait", "last_ack", "time_wait")
_TIMEOUTS = (*_STATES, "close", "syn_sent")
"""The name of each state's timeout."""


class Ends(NamedTuple):
    """One direction of a TCP connection. Addresses and ports are packed."""

    source: bytes
    destination: bytes
    source_port: bytes
    destination_port: bytes

    def reversed(self) -> "Ends":
        return Ends(self.destination, self.source, self.destination_port, self.source_port)


class Entry:
    """An entry as the kernel has sent it. `direction`: 0 if `found_by` is its original direction, else 1."""

    def __init__(self, message: bytes, found_by: Ends) -> None:
        self.fields = _parsed(message[4:])
        self.tcp = _parsed(_parsed(self.fields[_PROTOINFO])[_TCP])
        self.zone = int.from_bytes(self.fields[_ZONE])
        self.status = int.from_bytes(self.fields[_STATUS])
        self.original, self.reply = _ends(self.fields[_ORIGINAL]), _ends(self.fields[_REPLY])
        self.direction = int(found_by not in (self.original, self.reply.reversed()))
        self.state = _TIMEOUTS[self.tcp[_STATE][0]]

    @property
    def is_pinned(self) -> bool:
        return bool(self.status & _FIXED_TIMEOUT)

    @property
    def is_established(self) -> bool:
        """Whether the connection is open in both directions, and no helper reads its packets."""
        has_helper = _HELPER in self.fields or _MASTER in self.fields
        return self.state == "established" and bool(self.status & _ASSURED) and not has_helper


class Tracker:
    """The tracker of the network namespace in which this is created and used."""

    def __init__(self) -> None:
        self._kernel = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER)

    def close(self) -> None:
        self._kernel.close()

    def find(self, forms: Iterable[Ends], zones: Collection[int]) -> list[Entry]:
        """Return a connection's entries. `forms`: one direction, as before and after its translations."""
        entries: dict[tuple[int, Ends], Entry] = {}
        known = list(dict.fromkeys(forms))
        for ends in known:  # It grows by the forms between two translations.
            for zone in zones:
                with suppress(FileNotFoundError):
                    entry = Entry(self._ask((_GET, 0, _named(ends, zone))), ends)
                    entries[zone, entry.original] = entry
                    translated = (entry.reply, entry.original)[entry.direction].reversed()
                    if translated not in known:
                        known.append(translated)
        return list(entries.values())

    def pin(self, entry: Entry) -> bool:
        """Keep an entry for `PINNED_S`, whatever packets it sees. Return False if it has to be replaced.

        The kernel sets the timeout before it fixes that, and a packet between the two steps shortens it
        for good. Source: Linux, `ctnetlink_change_conntrack`.
        """
        name = _named(entry.original, entry.zone)
        if not entry.is_pinned:
            changes = _number(_TIMEOUT, PINNED_S) + _number(_STATUS, entry.status | _FIXED_TIMEOUT)
            self._ask((_NEW, ACKNOWLEDGE, name + changes))
            entry = Entry(self._ask((_GET, 0, name)), entry.original)
        return entry.is_pinned and int.from_bytes(entry.fields[_TIMEOUT]) > PINNED_S // 2

    def replace(self, entry: Entry, *, is_reset: bool, unanswered: Collection[int]) -> None:
        """Replace an entry by an ordinary one, which takes its sequence numbers from the next packets.

        `unanswered`: the directions whose last data has no acknowledgement; 0 is that of `find`.
        """
        name = _named(entry.original, entry.zone)
        timeouts = [entry.state, *["close"] * is_reset, *["unacknowledged"] * len(unanswered)]
        new = (
            name,
            _tuple(_REPLY, entry.original.reversed()),
            _translations(entry),
            _number(_STATUS, entry.status & ~_FIXED_TIMEOUT),
            _number(_TIMEOUT, min(_setting(f"tcp_timeout_{each}") for each in timeouts)),
            _without_numbers(entry, {direction ^ entry.direction for direction in unanswered}),
            *(attribute(kind, entry.fields[kind]) for kind in (_MARK, _LABELS) if kind in entry.fields),
        )
        delete = _DELETE, ACKNOWLEDGE, name + attribute(_ID, entry.fields[_ID])
        create = _NEW, ACKNOWLEDGE | CREATE | EXCLUSIVELY, b"".join(new)
        # One system call does both, so a killed process can't lose the entry.
        deleted, created = exchange(self._kernel, delete, create)
        if isinstance(created, OSError):
            if created.errno != errno.EEXIST:
                raise created
        elif isinstance(deleted, OSError):  # It was flushed meanwhile, and must not return.
            self._ask((_DELETE, ACKNOWLEDGE, name))

    @property
    def is_full(self) -> bool:
        """Whether a new connection could take the place of an entry while that is replaced."""
        return 0 < _setting("max") * 0.99 < _setting("count")

    def check(self) -> None:
        """Pin and replace an entry that no packet has, so that a refusal costs no connection."""
        ends = Ends(bytes([0, 0, 0, 1]), bytes([0, 0, 0, 2]), b"\0\1", b"\0\2")
        name, zone = _named(ends, _LAST_ZONE), [_LAST_ZONE]
        if not self.find([ends], zone):
            new = name + _tuple(_REPLY, ends.reversed()) + _number(_TIMEOUT, 60)
            self._ask((_NEW, ACKNOWLEDGE | CREATE, new))
        for entry in self.find([ends], zone):
            self.pin(entry)
            self.replace(entry, is_reset=False, unanswered=())
        self._ask((_DELETE, ACKNOWLEDGE, name))

    def _ask(self, request: Request) -> bytes:
        (answer,) = exchange(self._kernel, request)
        if isinstance(answer, OSError):
            raise answer
        return answer


def _setting(name: str) -> int:
    return int(Path(f"/proc/sys/net/netfilter/nf_conntrack_{name}").read_text())


def _without_numbers(entry: Entry, unanswered: Collection[int]) -> bytes:
    """Return the state of TCP for a new entry.

    The tracker has to guess the first windows, and never catches up with a burst beyond them. So they get the
    largest scale. That permits no packet, because Open vSwitch has made the entry liberal already.
    """
    fields = [attribute(_STATE, entry.tcp[_STATE])]
    for direction in (0, 1):
        flags = entry.tcp[_FLAGS[direction]][0] & ~(_UNACKNOWLEDGED | _HAS_ACK) | _WINDOW_SCALE | _LIBERAL
        if direction in unanswered:
            flags |= _UNACKNOWLEDGED
        fields.append(attribute(_FLAGS[direction], bytes([flags, 0xFF])))
        fields.append(attribute(_SCALES[direction], bytes([_LARGEST_SCALE])))
    return _nested(_PROTOINFO, _nested(_TCP, *fields))


def _translations(entry: Entry) -> bytes:
    """Return the ranges of one address and port from which the kernel derives the entry's reply."""
    reply = entry.reply
    if not entry.status & (_SNAT | _DNAT):
        return b""
    lowest_address = 1 if len(reply.source) == 4 else 4  # CTA_NAT_V4_MINIP, CTA_NAT_V6_MINIP
    return b"".join(
        _nested(kind, attribute(lowest_address, address), _nested(3, attribute(1, port)))  # CTA_NAT_PROTO
        for kind, address, port in (
            (_NAT_DESTINATION, reply.source, reply.source_port),
            (_NAT_SOURCE, reply.destination, reply.destination_port),
        )
    )


def _named(ends: Ends, zone: int) -> bytes:
    family = socket.AF_INET if len(ends.source) == 4 else socket.AF_INET6
    return bytes([family, 0, 0, 0]) + _tuple(_ORIGINAL, ends) + attribute(_ZONE, zone.to_bytes(2))


def _tuple(kind: int, ends: Ends) -> bytes:
    source = 1 if len(ends.source) == 4 else 3  # CTA_IP_V4_SRC, CTA_IP_V6_SRC
    addresses = attribute(source, ends.source), attribute(source + 1, ends.destination)
    protocol = bytes([socket.IPPROTO_TCP]), ends.source_port, ends.destination_port
    return _nested(kind, _nested(1, *addresses), _nested(2, *map(attribute, (1, 2, 3), protocol)))


def _ends(encoded: bytes) -> Ends:
    parts = _parsed(encoded)
    (source, destination), protocol = _parsed(parts[1]).values(), _parsed(parts[2])
    return Ends(source, destination, protocol[2], protocol[3])


def _nested(kind: int, *fields: bytes) -> bytes:
    return attribute(kind | _NESTED, b"".join(fields))


def _number(kind: int, value: int) -> bytes:
    return attribute(kind, value.to_bytes(4))


def _parsed(fields: bytes) -> dict[int, bytes]:
    return {kind & _KIND: value for kind, value in attributes(fields)}
