"""The documents that clients of the topology and of its events receive."""

import msgspec

from plait.diagnose.live.model import AnySummary, Event


class StoreState(msgspec.Struct, frozen=True):
    """Event `store`: whether the server reaches the store. It is repeated as a sign of life."""

    available: bool
    reason: str | None


class Topology(msgspec.Struct, frozen=True):
    """All objects at one revision; while the store is unavailable, at the last one that the server saw."""

    revision: int
    store: StoreState
    rows: list[AnySummary]


class Events(msgspec.Struct, frozen=True):
    """Event `changes`: the events of one or more whole commits."""

    revision: int
    events: list[Event]


class Reset(msgspec.Struct, frozen=True):
    """Event `reset`: events up to `revision` are lost. Read the topology again; the stream goes on."""

    revision: int


_NAMES = {StoreState: b"store", Events: b"changes", Reset: b"reset"}


def frame(message: StoreState | Events | Reset, revision: int) -> bytes:
    """Return a server-sent event (HTML standard, 9.2.5). JSON escapes line breaks, so data is one line."""
    return b"event: %s\nid: %d\ndata: %s\n\n" % (
        _NAMES[type(message)],
        revision,
        msgspec.json.encode(message),
    )
