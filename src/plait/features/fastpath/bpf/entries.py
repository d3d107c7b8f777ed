"""Entries of the programs' maps, packed as fastpath.bpf.c has them.

SYNs of connections that opened on the fast path, rebuilt for the switch's connection tracker.
"""

import sys
from struct import Struct
from typing import NamedTuple, Self

from plait.wire.datagram import Datagram, encode_datagram, encode_opening

WIRE = 1 << 31
"""The bit in `Flow.at` of a VNI; without it, `at` is a device."""
OUTER_BYTES = 50
"""The bytes of a tunnel's headers."""
ANY_PORT = bytes(2)
"""The wildcard port in the entries through which new connections open."""

_MAPPED = bytes(10) + b"\xff\xff"
_FLOW, _WAY = Struct("=I16s16s2s2sI"), Struct("=QQQQQ44sIIIIIBBBBB3x64s")
_BEGINNING = Struct("=QQQQQ")  # the fields of a `FlowActions` up to its MAC
_OPENING, _KIND, _TOTAL = Struct("=QIBB2x"), Struct("=QI2s2x16s"), Struct("=QQI4x")
_VXLAN = b"\x08\0\0\0"
"""The flags of a header with a VNI (RFC 7348, section 5)."""
_LOWER_PORT = 0xBFFF
"""The bits that a UDP source port keeps which must not look as if the packet had gone past the switch."""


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
    """Connections that are counted together: the MAC to which the first end sends, and their real server."""

    mac: int
    number: int
    backend_port: bytes
    backend: bytes

    @classmethod
    def unpack(cls, entry: bytes) -> Self:
        words, *rest = _KIND.unpack(entry)
        mac = b"".join((words >> bits & 0xFFFF).to_bytes(2, sys.byteorder) for bits in (32, 16, 0))
        return cls(int.from_bytes(mac, "big"), *rest)


class ClassTotal(NamedTuple):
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


def opening_frame(flow: Flow, way: FlowActions, back: FlowActions | None, tunnel_port: int) -> bytes | None:
    """Return the SYN of a connection as it came in, at a device or in a tunnel.

    `way` is that of the flow and `back` that of its answers, which must be known for a tunnel.
    `tunnel_port`: the UDP port at which tunnels arrive here.
    """
    link = way.headers[OUTER_BYTES:]
    syn = encode_opening(
        Datagram(
            source_mac=link[6:12],
            destination_mac=link[:6],
            source=unmapped(flow.source),
            destination=unmapped(flow.destination),
            source_port=int.from_bytes(flow.source_port, "big"),
            destination_port=int.from_bytes(flow.destination_port, "big"),
            payload=b"",
        )
    )
    if not flow.at & WIRE:
        return syn
    return None if back is None else _tunnelled(syn, flow.at & ~WIRE, back.headers, tunnel_port)


def _tunnelled(frame: bytes, vni: int, back: bytes, port: int) -> bytes:
    """Return a frame in a tunnel, in the reverse direction of the headers `back`."""
    return encode_datagram(
        Datagram(
            source_mac=back[:6],
            destination_mac=back[6:12],
            source=back[30:34],
            destination=back[26:30],
            source_port=int.from_bytes(back[34:36], "big") & _LOWER_PORT,
            destination_port=port,
            payload=_VXLAN + (vni << 8).to_bytes(4, "big") + frame,
        )
    )
