"""Flows, groups and meters as apps produce them: bytes from the start, as the switch prints them back.

So desired and actual state are compared with `==`, and a host with 50,000 flows holds them in a few
megabytes.
"""

from collections.abc import Callable
from struct import Struct
from typing import NamedTuple

import msgspec

from plait.wire.errors import MalformedMessage
from plait.wire.openflow.multipart import GroupDesc
from plait.wire.openflow.text import group_text, instructions_text, match_text, meter_text

_PLACE = Struct("!BH")


class Flow(msgspec.Struct, frozen=True, gc=False):
    """One flow entry. `key` is its identity (table, priority, match), `instructions` what it does."""

    key: bytes
    instructions: bytes

    @property
    def table(self) -> int:
        return self.key[0]

    @property
    def priority(self) -> int:
        return self.key[1] << 8 | self.key[2]

    @property
    def match(self) -> bytes:
        """OXM TLVs in Open vSwitch's order, without the header and padding of ofp_match."""
        return self.key[3:]

    def __str__(self) -> str:
        matched = _readable(lambda: match_text(self.match))
        where = f"table={self.table},priority={self.priority}"
        done = _readable(lambda: instructions_text(self.instructions))
        return f"{where}{',' if matched else ''}{matched} {done}"


class Group(msgspec.Struct, frozen=True, gc=False):
    """One group: `type` as OFPGT_*, `buckets` as in a group-mod of OpenFlow 1.4."""

    id: int
    type: int
    buckets: bytes

    def __str__(self) -> str:
        return _readable(lambda: group_text(GroupDesc(self.id, self.type, self.buckets)))


class MeterKey(NamedTuple):
    """The identity of a meter, which is a number as a group's is."""

    id: int


class Meter(msgspec.Struct, frozen=True, gc=False):
    """One meter: `flags` as OFPMF_*, `bands` as in a meter-mod of OpenFlow 1.4."""

    id: int
    flags: int
    bands: bytes

    @property
    def key(self) -> MeterKey:
        return MeterKey(self.id)

    def __str__(self) -> str:
        return _readable(lambda: meter_text(self.id, self.flags, self.bands))


def flow_key(table: int, priority: int, match: bytes) -> bytes:
    """The identity of a flow: table (1 byte), priority (2 bytes), OXM match."""
    return _PLACE.pack(table, priority) + match


def flow(table: int, priority: int, match: bytes, instructions: bytes) -> Flow:
    """Return a flow with any priority, from 0 to 65535. Apps use a declared one instead (`priority.py`)."""
    return Flow(flow_key(table, priority, match), instructions)


def _readable(text: Callable[[], str]) -> str:
    """Return the text, or the reason why there is none: a switch may hold foreign flows in any form."""
    try:
        return text()
    except MalformedMessage as error:
        return f"({error})"
