"""Multipart requests and replies: flows, groups, meters and the switch's description.

Every kind of request has `encode(xid)`, and a decoder from the body of one part to a list of entries; the
parts of a reply are independent, the last one has no "more" flag. Source: OpenFlow 1.4.0, 7.3.5.
"""

from collections.abc import Iterator
from enum import IntEnum
from struct import Struct
from typing import Final

import msgspec

from plait.wire.errors import MalformedMessage
from plait.wire.openflow.framing import MessageType, frame
from plait.wire.openflow.layout import decoder, put_match
from plait.wire.openflow.ports import ALL_METERS, ALL_TABLES, ANY, ANY_GROUP

MORE: Final = 1
HEADER: Final = Struct("!HH4x")

_FLOW_REQUEST: Final = Struct("!B3xII4xQQ")
_FLOW: Final = Struct("!HB9xH10xQQQHH")
"""It skips the age, the timeouts, the flags and the importance."""
_FLOW_HEAD_BYTES: Final = 48
_GROUP: Final = Struct("!HBxI")
_METER: Final = Struct("!HHI")
_METER_STATS: Final = Struct("!IH6xIQQII")
_BAND_STATS: Final = Struct("!Q8x")
_DESC: Final = Struct("512x256s288x")


class MultipartType(IntEnum):
    """OFPMP_*, those whose answers are understood here; OpenFlow 1.4.0, 7.3.5."""

    DESC = 0
    FLOW = 1
    GROUP_DESC = 7
    METER = 9
    METER_CONFIG = 10
    FLOW_MONITOR = 16


class MultipartRequest(msgspec.Struct, frozen=True):
    """Any multipart request: its type and its body."""

    type: int
    body: bytes = b""

    def encode(self, xid: int) -> bytes:
        return frame(MessageType.MULTIPART_REQUEST, xid, HEADER.pack(self.type, 0) + self.body)


class FlowStats(msgspec.Struct, frozen=True):
    """A flow as the switch has it; `match` and `instructions` are bytes, as `FlowMod` takes them."""

    table: int
    priority: int
    match: bytes
    instructions: bytes
    cookie: int
    n_packets: int
    n_bytes: int


class GroupDesc(msgspec.Struct, frozen=True):
    """A group as the switch has it; `buckets` are bytes, as `GroupMod` takes them."""

    group_id: int
    type: int
    buckets: bytes


class MeterConfig(msgspec.Struct, frozen=True):
    """A meter as the switch has it; `bands` are bytes, as `MeterMod` takes them."""

    meter_id: int
    flags: int
    bands: bytes


class MeterStats(msgspec.Struct, frozen=True):
    """Packets and bytes at a meter since it was made or last changed, and the packets that it dropped."""

    meter_id: int
    n_packets: int
    n_bytes: int
    n_dropped_packets: int


class SwitchDesc(msgspec.Struct, frozen=True):
    """The name and version of the switch's software, from its description (OpenFlow 1.4.0, 7.3.5.1)."""

    software: str


def flow_request(
    *, cookie: int = 0, cookie_mask: int = 0, table: int = ALL_TABLES, match: bytes = b""
) -> MultipartRequest:
    """Ask for the flows of a table whose cookie equals `cookie` under `cookie_mask`."""
    body = _FLOW_REQUEST.pack(table, ANY, ANY_GROUP, cookie, cookie_mask) + put_match(match)
    return MultipartRequest(MultipartType.FLOW, body)


def meter_request() -> MultipartRequest:
    """Ask for the configuration of all meters."""
    return MultipartRequest(MultipartType.METER_CONFIG, ALL_METERS.to_bytes(4, "big") + b"\0\0\0\0")


def meter_stats_request() -> MultipartRequest:
    """Ask for the counters of all meters."""
    return MultipartRequest(MultipartType.METER, ALL_METERS.to_bytes(4, "big") + b"\0\0\0\0")


DESC_REQUEST: Final = MultipartRequest(MultipartType.DESC)
GROUP_REQUEST: Final = MultipartRequest(MultipartType.GROUP_DESC)


@decoder("flow")
def decode_flows(body: bytes) -> list[FlowStats]:
    """The flows in one part of an answer."""
    flows: list[FlowStats] = []
    offset, end = 0, len(body)
    unpack, size = _FLOW.unpack_from, _FLOW.size
    while offset < end:
        if end - offset < size:
            raise MalformedMessage("flow", offset, f"{end - offset} bytes left, {size} are needed")
        (
            length,
            table,
            priority,
            cookie,
            n_packets,
            n_bytes,
            match_type,
            match_length,
        ) = unpack(body, offset)
        match_end = offset + _FLOW_HEAD_BYTES + match_length
        after_match = offset + _FLOW_HEAD_BYTES + (match_length + 7 & ~7)
        after = offset + length
        if match_type != 1 or match_length < 4 or after_match > after or after > end:
            raise MalformedMessage(
                "flow", offset, f"length {length}, match of type {match_type} and length {match_length}"
            )
        flows.append(
            FlowStats(
                table,
                priority,
                body[offset + size : match_end],
                body[after_match:after],
                cookie,
                n_packets,
                n_bytes,
            )
        )
        offset = after
    return flows


@decoder("group")
def decode_groups(body: bytes) -> list[GroupDesc]:
    """The groups in one part of an answer."""
    return [GroupDesc(number, kind, buckets) for kind, number, buckets in _entries("group", _GROUP, body)]


@decoder("meter")
def decode_meters(body: bytes) -> list[MeterConfig]:
    """The meters in one part of an answer."""
    return [MeterConfig(number, flags, bands) for flags, number, bands in _entries("meter", _METER, body)]


@decoder("meter")
def decode_meter_stats(body: bytes) -> list[MeterStats]:
    """The meters in one part of an answer, with their counters (OpenFlow 1.4.0, 7.3.5.13)."""
    meters: list[MeterStats] = []
    offset = 0
    while offset < len(body):
        number, length, _, n_packets, n_bytes, _, _ = _METER_STATS.unpack_from(body, offset)
        _check_entry("meter", offset, length, _METER_STATS.size, len(body))
        dropped = body[offset + _METER_STATS.size : offset + length]
        if len(dropped) % _BAND_STATS.size:
            raise MalformedMessage("meter", offset, f"{len(dropped)} bytes of bands")
        n_dropped = sum(count for (count,) in _BAND_STATS.iter_unpack(dropped))
        meters.append(MeterStats(number, n_packets, n_bytes, n_dropped))
        offset += length
    return meters


@decoder("desc")
def decode_desc(body: bytes) -> list[SwitchDesc]:
    """The one entry of an answer."""
    (software,) = _DESC.unpack_from(body)
    return [SwitchDesc(software.partition(b"\0")[0].decode("utf-8", "replace"))]


def _entries(name: str, head: Struct, body: bytes) -> Iterator[tuple[int, int, bytes]]:
    """Two numbers and the rest of each entry; `head` is the entry's length, in bytes, and these numbers."""
    offset = 0
    while offset < len(body):
        length, first, second = head.unpack_from(body, offset)
        _check_entry(name, offset, length, head.size, len(body))
        yield first, second, body[offset + head.size : offset + length]
        offset += length


def _check_entry(name: str, offset: int, length: int, smallest: int, end: int) -> None:
    if length < smallest or offset + length > end:
        raise MalformedMessage(name, offset, f"length {length} with {end - offset} bytes left")
