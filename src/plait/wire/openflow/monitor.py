"""The flow monitor: the switch reports every change of its flows, whichever controller made it.

A change of our own is abbreviated to the xid that caused it, so complete updates come from other controllers.
Source: OpenFlow 1.4.0, 7.3.5.17.
"""

from struct import Struct
from typing import Final

import msgspec

from plait.wire.errors import MalformedMessage
from plait.wire.openflow.layout import PAIR, decoder, put_match, take_match
from plait.wire.openflow.multipart import MultipartRequest, MultipartType
from plait.wire.openflow.ports import ALL_TABLES, ANY, ANY_GROUP

INITIAL, ADDED, REMOVED, MODIFIED, ABBREV, PAUSED, RESUMED = range(7)
WATCH_ADD: Final = 2
WATCH_REMOVED: Final = 4
WATCH_MODIFY: Final = 8
WATCH_INSTRUCTIONS: Final = 16

_REQUEST: Final = Struct("!IIIHBB")
_UPDATE: Final = Struct("!HHBBHHH4xQ")
_KINDS: Final = {INITIAL: "initial", ADDED: "added", REMOVED: "removed", MODIFIED: "modified"}


class ForeignFlowChange(msgspec.Struct, frozen=True):
    """Another controller added, removed or modified a flow; `kind` names the change.

    `reason` of a removal: 0 idle, 1 hard timeout, 2 deleted, 3 its group was deleted, 4 its meter. Timeouts
    are reported for all flows, and so are flows that vanish with a group, even one that we deleted.
    """

    kind: str
    table: int
    priority: int
    match: bytes
    instructions: bytes
    cookie: int
    reason: int


class MonitorPaused(msgspec.Struct, frozen=True):
    """The switch stopped reporting: its queue to us was too long."""


class MonitorResumed(msgspec.Struct, frozen=True):
    """The switch reports again, and has sent the changes in between; compare anew to be sure."""


MonitorEvent = ForeignFlowChange | MonitorPaused | MonitorResumed


def monitor_request() -> MultipartRequest:
    """Ask for reports of changes from now on, without the existing flows."""
    flags = WATCH_ADD | WATCH_REMOVED | WATCH_MODIFY | WATCH_INSTRUCTIONS
    body = _REQUEST.pack(1, ANY, ANY_GROUP, flags, ALL_TABLES, 0) + put_match(b"")
    return MultipartRequest(MultipartType.FLOW_MONITOR, body)


@decoder("flow update")
def decode_monitor(body: bytes) -> list[MonitorEvent]:
    """Return the changes of other controllers in one message; abbreviated updates, our own, are left out."""
    events: list[MonitorEvent] = []
    offset, end = 0, len(body)
    while offset < end:
        length, kind = PAIR.unpack_from(body, offset)
        if length < 8 or offset + length > end:
            raise MalformedMessage("flow update", offset, f"length {length} with {end - offset} bytes left")
        if kind == PAUSED:
            events.append(MonitorPaused())
        elif kind == RESUMED:
            events.append(MonitorResumed())
        elif kind in _KINDS:
            events.append(_change(body, offset, offset + length, _KINDS[kind]))
        elif kind != ABBREV:
            raise MalformedMessage("flow update", offset + 2, f"event {kind} is not known")
        offset += length
    return events


def _change(body: bytes, offset: int, end: int, kind: str) -> ForeignFlowChange:
    _, _, table, reason, _, _, priority, cookie = _UPDATE.unpack_from(body, offset)
    match, after = take_match(body, offset + _UPDATE.size, end)
    return ForeignFlowChange(kind, table, priority, match, body[after:end], cookie, reason)
