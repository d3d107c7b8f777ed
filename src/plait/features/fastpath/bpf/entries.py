"""Entries of the programs' maps, packed as fastpath.bpf.c has them."""

import sys
from struct import Struct
from typing import NamedTuple, Self

WIRE = 1 << 31
"""The bit in `Flow.at` of a VNI; without it, `at` is a device."""
OUTER_BYTES = 50
"""The bytes of a tunnel's headers."""
ANY_PORT = bytes(2)
"""The wildcard port in the entries through which new connections open."""

_MAPPED = bytes(10) + b"\xff\xff"
_FLOW, _WAY = Struct("=I16s16s2s2sI"), Struct("=QQQQQ44sIIIIIBBBBB3x64s")
_BEGINNING = Struct("=QQQQQ")  # the fields of a `FlowActions` up to its MAC
_OPENING, _KIND, _TOTAL = Struct("=QIBB2x"), Struct("=QI4x"), Struct("=QQI4x")


class Flow(NamedTuple):
    """A flow where it comes in: addresses are mapped into IPv6, ports as in packets."""

    at: int
    source: bytes
    destination: bytes
    source_port: bytes
    destination_port: bytes
    protocol: int

    @classmethod
    def unpack(cls, entry: bytes) -> Self:
        return cls(*_FLOW.unpack(entry))

    def pack(self) -> bytes:
        return _FLOW.pack(*self)

    def answers(self, at: int) -> "Flow":
        """Return the reverse flow, which enters at `at`."""
        ports = self.destination_port, self.source_port
        return Flow(at, self.destination, self.source, *ports, self.protocol)


class FlowActions(NamedTuple):
    """The switch's treatment of a flow's packets, and how many went past it."""

    packets: int
    size: int
    ask_ns: int
    until_ns: int
    mac: int
    leaves_as: bytes
    generation: int
    asked_in: int
    device: int
    mtu: int
    kind: int
    is_remote: int
    is_near: int
    is_translated: int
    hops: int
    tries: int
    headers: bytes

    @classmethod
    def unpack(cls, entry: bytes) -> Self:
        return cls(*_WAY.unpack(entry))


def ended(way: bytes) -> bytes:
    """Return an expired copy of the entry, which no packet matches."""
    *counted, _, mac = _BEGINNING.unpack_from(way)
    return _BEGINNING.pack(*counted, 0, mac) + way[_BEGINNING.size :]


class Opening(NamedTuple):
    """A connection that opened past the switch."""

    at_ns: int
    introductions: int
    is_answered: int
    closed: int

    @classmethod
    def unpack(cls, entry: bytes) -> Self:
        return cls(*_OPENING.unpack(entry))


class ConnectionClass(NamedTuple):
    """Connections that are counted together: the MAC to which the first end sends, and their number."""

    mac: int
    number: int

    @classmethod
    def unpack(cls, entry: bytes) -> Self:
        words, number = _KIND.unpack(entry)
        mac = b"".join((words >> bits & 0xFFFF).to_bytes(2, sys.byteorder) for bits in (32, 16, 0))
        return cls(int.from_bytes(mac, "big"), number)


class Total(NamedTuple):
    """The packets of a kind that went past the switch, both ways."""

    packets: int
    size: int
    number: int

    @classmethod
    def unpack(cls, entry: bytes) -> Self:
        return cls(*_TOTAL.unpack(entry))


def unmapped(address: bytes) -> bytes:
    """Return an address of a flow as packets have it, in 4 or 16 bytes."""
    return address.removeprefix(_MAPPED)


SIZES = {
    "ways": _WAY.size,
    "untranslated": _FLOW.size,
    "openings": _OPENING.size,
    "kinds": _KIND.size,
    "totals": _TOTAL.size,
}
"""The bytes of the maps' values."""
