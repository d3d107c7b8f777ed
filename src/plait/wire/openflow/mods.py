"""Modifications of a switch: its flows, groups and meters.

Each has `encode(xid)`. Matches, instructions and buckets are bytes in the switch's own form, so that sent
ones can be compared with those that the switch returns. Source: OpenFlow 1.4.0, 7.3.4.
"""

from collections.abc import Iterator
from enum import IntEnum
from ipaddress import IPv4Address, ip_address
from struct import Struct
from typing import Final

import msgspec

from plait.wire.internet import PROTO_ICMPV6
from plait.wire.openflow.framing import LONGEST_BYTES, VERSION, MessageType, frame, too_long
from plait.wire.openflow.layout import PADDING, put_property
from plait.wire.openflow.nicira import NICIRA
from plait.wire.openflow.ports import ANY, ANY_GROUP, NO_BUFFER

_FLOW_MOD: Final = Struct("!BBHIQQBB4xHIII4xHH")
"""The zeros are the timeouts, the flags and the importance."""
_GROUP_MOD: Final = Struct("!HBxI")
BUCKET: Final = Struct("!HHII4x")
_METER_MOD: Final = Struct("!HHI")
_FLUSH_ZONE: Final = Struct("!II6xH")
_FLUSH: Final = Struct("!IIB7x")

NXT_CT_FLUSH_ZONE: Final = 29
NXT_CT_FLUSH: Final = 32
_OF_ORIGINAL, _OF_REPLY, _OF_ZONE = range(3)
_SOURCE, _DESTINATION, _SOURCE_PORT, _DESTINATION_PORT = range(4)
_MAPPED: Final = b"\0" * 10 + b"\xff\xff"
"""The prefix of an IPv4 address written as an IPv6 one (RFC 4291, 2.5.5.2)."""
BAND: Final = Struct("!HHII4x")


class FlowCommand(IntEnum):
    """OFPFC_*; STRICT is for one flow, the others for all within the match (OpenFlow 1.4.0, 7.3.4.1)."""

    ADD = 0
    MODIFY = 1
    MODIFY_STRICT = 2
    DELETE = 3
    DELETE_STRICT = 4


class GroupCommand(IntEnum):
    """ADD_OR_MODIFY is Open vSwitch's: the sender need not know whether the group exists."""

    ADD = 0
    MODIFY = 1
    DELETE = 2
    ADD_OR_MODIFY = 0x8000


class GroupType(IntEnum):
    """Which buckets a packet takes: all, one by weight, the only one, the first live one (7.3.4.2)."""

    ALL = 0
    SELECT = 1
    INDIRECT = 2
    FAST_FAILOVER = 3


class MeterCommand(IntEnum):
    """OFPMC_*; OpenFlow 1.4.0, 7.3.4.4."""

    ADD = 0
    MODIFY = 1
    DELETE = 2


class MeterFlag(IntEnum):
    """OFPMF_*: rates are in kbit/s or in packets/s; OpenFlow 1.4.0, 7.3.4.4."""

    KBPS = 1
    PACKETS_PER_S = 2
    BURST = 4
    STATS = 8


class FlowMod(msgspec.Struct, frozen=True, gc=False):
    """Add, modify or delete flows. A delete needs a match only; DELETE_STRICT the priority too.

    Length 56 + match (with its header of 4, up to a multiple of 8) + instructions.
    """

    command: int
    table: int
    priority: int = 0x8000
    cookie: int = 0
    cookie_mask: int = 0
    match: bytes = b""
    instructions: bytes = b""

    def encode(self, xid: int) -> bytes:
        match = self.match
        instructions = self.instructions
        match_length = len(match) + 4
        padding = PADDING[match_length & 7]
        length = 48 + match_length + len(padding) + len(instructions)
        if length > LONGEST_BYTES:
            raise too_long(length)
        return (
            _FLOW_MOD.pack(
                VERSION,
                14,
                length,
                xid,
                self.cookie,
                self.cookie_mask,
                self.table,
                self.command,
                self.priority,
                NO_BUFFER,
                ANY,
                ANY_GROUP,
                1,
                match_length,
            )
            + match
            + padding
            + instructions
        )


class GroupMod(msgspec.Struct, frozen=True):
    """Add, modify or delete a group; `buckets` are bytes: `bucket(...)` one after the other."""

    command: int
    group_id: int
    type: int = GroupType.ALL
    buckets: bytes = b""

    def encode(self, xid: int) -> bytes:
        return frame(
            MessageType.GROUP_MOD, xid, _GROUP_MOD.pack(self.command, self.type, self.group_id) + self.buckets
        )


class MeterMod(msgspec.Struct, frozen=True):
    """Add, modify or delete a meter; `bands` are bytes: `drop_band(...)` one after the other."""

    command: int
    meter_id: int
    flags: int = MeterFlag.KBPS
    bands: bytes = b""

    def encode(self, xid: int) -> bytes:
        return frame(
            MessageType.METER_MOD, xid, _METER_MOD.pack(self.command, self.flags, self.meter_id) + self.bands
        )


class FlushZone(msgspec.Struct, frozen=True):
    """Flush all connections in a conntrack zone (NXT_CT_FLUSH_ZONE); not for bundles."""

    zone: int

    def encode(self, xid: int) -> bytes:
        return frame(MessageType.EXPERIMENTER, xid, _FLUSH_ZONE.pack(NICIRA, NXT_CT_FLUSH_ZONE, self.zone))


class OneWay(msgspec.Struct, frozen=True):
    """Addresses and ports of a connection's packets in one direction; None: any."""

    src: str | None = None
    dst: str | None = None
    src_port: int | None = None
    dst_port: int | None = None


class FlushConnections(msgspec.Struct, frozen=True):
    """Flush the matching connections of a zone (NXT_CT_FLUSH, Open vSwitch 3.1); not for bundles.

    `zone` None: all zones. `original` is the first packet before its translation, `reply` a reply as it
    arrives. `protocol` 0: any. Ports need a protocol (ValueError), since the switch would ignore them. IPv6
    addresses need one, too, and not ICMPv6: Open vSwitch 3.1 aborts when it flushes a connection of that
    protocol this way (reverse_icmp_type() knows types of ICMP alone). It also skips some of many connections:
    send the message again and again.
    """

    zone: int | None
    protocol: int = 0
    original: OneWay = OneWay()
    reply: OneWay = OneWay()

    def encode(self, xid: int) -> bytes:
        ways = (self.original, self.reply)
        if not self.protocol and any(way.src_port or way.dst_port for way in ways):
            raise ValueError("ports of connections are those of a protocol: name the protocol")
        addresses = (address for way in ways for address in (way.src, way.dst) if address is not None)
        if self.protocol in (0, PROTO_ICMPV6) and any(":" in address for address in addresses):
            raise ValueError("connections of ICMPv6 are flushed only by zone: name another protocol")
        body = _FLUSH.pack(NICIRA, NXT_CT_FLUSH, self.protocol)
        for kind, way in zip((_OF_ORIGINAL, _OF_REPLY), ways, strict=True):
            if nested := b"".join(_tuple_properties(way)):
                body += put_property(kind, bytes(4) + nested)
        if self.zone is not None:
            body += _property_of_16_bits(_OF_ZONE, self.zone)
        return frame(MessageType.EXPERIMENTER, xid, body)


def _tuple_properties(way: OneWay) -> Iterator[bytes]:
    for kind, address in ((_SOURCE, way.src), (_DESTINATION, way.dst)):
        if address is not None:
            parsed = ip_address(address)
            is_v4 = isinstance(parsed, IPv4Address)
            yield put_property(kind, _MAPPED + parsed.packed if is_v4 else parsed.packed)
    for kind, port in ((_SOURCE_PORT, way.src_port), (_DESTINATION_PORT, way.dst_port)):
        if port is not None:
            yield _property_of_16_bits(kind, port)


def _property_of_16_bits(kind: int, value: int) -> bytes:
    """As Open vSwitch writes it: two bytes of padding are part of the value."""
    return put_property(kind, value.to_bytes(2, "big") + bytes(2))


Mod = FlowMod | GroupMod | MeterMod | FlushZone | FlushConnections


def bucket(*actions: bytes, weight: int = 0, watch_port: int = ANY, watch_group: int = ANY_GROUP) -> bytes:
    """One bucket of a group. A select group needs a weight; a fast-failover one something to watch."""
    body = b"".join(actions)
    return BUCKET.pack(BUCKET.size + len(body), weight, watch_port, watch_group) + body


def drop_band(rate: int, *, burst: int = 0) -> bytes:
    """Drop what is above `rate`, in kbit/s or packets/s as the meter's flags say; `burst` in kbit or packets.

    Without a burst the switch takes, and prints, the rate.
    """
    return BAND.pack(1, BAND.size, rate, burst or rate)
