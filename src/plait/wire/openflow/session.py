"""A connection to a switch as a state machine. No sockets, no clock.

Rule 1: every state change of a connection happens in this file.
Rule 2: time enters as `now` (monotonic seconds).
Rule 3: whatever bytes come, `receive` does not raise; a protocol error ends the connection, with a reason.

    GREETING --hello--> LEARNING --features--> READY
    any of them --broken protocol, silence, hang-up--> LOST
"""

from collections.abc import Callable, Sequence
from enum import Enum, auto
from typing import Any, Final

import msgspec

from plait.wire.errors import MalformedMessage
from plait.wire.openflow import multipart
from plait.wire.openflow.batch import STEPS, Batch, BatchDone
from plait.wire.openflow.framing import VERSION, Framer, MessageType
from plait.wire.openflow.messages import (
    AsyncConfig,
    Config,
    Echo,
    Features,
    ForeignGroupChange,
    Fragments,
    Hello,
    Message,
    MultipartPart,
    OpenFlowError,
    Other,
    Plain,
    Role,
    decode,
)
from plait.wire.openflow.mods import Mod
from plait.wire.openflow.monitor import (
    ForeignFlowChange,
    MonitorPaused,
    MonitorResumed,
    decode_monitor,
    monitor_request,
)
from plait.wire.openflow.multipart import MultipartRequest, MultipartType
from plait.wire.openflow.packets import PacketIn, PacketOut, Resume, SetPacketInFormat

PROBE_S: Final = 15.0
PARTS_MAX: Final = 1_000_000
"""A bound on the parts of one answer: 64 KiB each, far above what a switch can hold."""


class Ready(msgspec.Struct, frozen=True):
    """The versions are agreed on, and the switch has sent its features."""

    features: Features


class SwitchReply(msgspec.Struct, frozen=True):
    """The answer to a request: a list of entries for a multipart one, the reply otherwise."""

    xid: int
    value: Any


class Refusal(msgspec.Struct, frozen=True):
    """The switch refused a message that was not a modification."""

    xid: int
    error: OpenFlowError


class Lost(msgspec.Struct, frozen=True):
    """The connection has ended; no request will be answered."""

    reason: str


SwitchEvent = PacketIn | ForeignFlowChange | ForeignGroupChange | MonitorPaused | MonitorResumed
"""Messages that the switch sends without a request."""

Event = Ready | SwitchReply | Refusal | BatchDone | Lost | SwitchEvent

Request = MultipartRequest | Plain | Role
Post = PacketOut | Resume | SetPacketInFormat | AsyncConfig | Config
Outgoing = Hello | Echo | Request | Post

_PART_DECODERS: Final[dict[int, Callable[[bytes], list[Any]]]] = {
    MultipartType.DESC: multipart.decode_desc,
    MultipartType.FLOW: multipart.decode_flows,
    MultipartType.GROUP_DESC: multipart.decode_groups,
    MultipartType.METER: multipart.decode_meter_stats,
    MultipartType.METER_CONFIG: multipart.decode_meters,
    MultipartType.FLOW_MONITOR: decode_monitor,
}


class State(Enum):
    """The state of a connection: it exchanges hellos, reads the switch's features, is ready, or has ended."""

    GREETING = auto()
    LEARNING = auto()
    READY = auto()
    LOST = auto()


class _Pending:
    """A request without its complete answer; the entries of the parts received so far."""

    __slots__ = ("entries", "n_parts", "part_type")

    def __init__(self, part_type: int | None) -> None:
        self.part_type = part_type
        self.entries: list[Any] = []
        self.n_parts = 0


class Session:
    """One connection, from its first byte to its last.

    A silence of `probe_s` is answered by an echo request.
    """

    def __init__(self, now: float, *, probe_s: float = PROBE_S) -> None:
        self.state = State.GREETING
        self._probe_s = probe_s
        self._received_at = now
        self._probed_at: float | None = None
        self._framer = Framer()
        self._next_xid = 1
        self._next_bundle = 1
        self._pending: dict[int, _Pending] = {}
        self._batches: list[Batch] = []
        self._events: list[Event] = []
        self._output: list[bytes] = []
        self._send(Hello())

    def take_output(self) -> bytes:
        """Return the bytes to send now."""
        output, self._output = b"".join(self._output), []
        return output

    def events(self) -> list[Event]:
        """Return the events since the last call."""
        events, self._events = self._events, []
        return events

    def next_deadline(self) -> float | None:
        """Return the latest time for the next `tick`; None if it needs none."""
        if self.state is State.LOST:
            return None
        return (self._received_at if self._probed_at is None else self._probed_at) + self._probe_s

    def tick(self, now: float) -> None:
        """Advance the time to `now`."""
        deadline = self.next_deadline()
        if deadline is None or now < deadline:
            return
        if self._probed_at is not None or self.state is State.GREETING:
            self.lose(f"the switch has been silent for {now - self._received_at:.0f} s")
            return
        self._probed_at = now
        self._send(Echo())

    def receive(self, data: bytes, now: float) -> None:
        """Take received bytes."""
        if self.state is State.LOST:
            return
        self._received_at, self._probed_at = now, None
        try:
            for kind, xid, body in self._framer.receive(data):
                self._take(xid, decode(kind, body))
        except MalformedMessage as error:
            self.lose(f"the switch sent what is not OpenFlow 1.4: {error}")

    def lose(self, reason: str) -> None:
        """Mark the connection as lost; only the first call makes an event."""
        if self.state is not State.LOST:
            self.state = State.LOST
            self._pending.clear()
            self._batches.clear()
            self._events.append(Lost(reason))

    def request(self, message: Request) -> int:
        """Send a request that gets an `SwitchReply` or a `Refusal`; returns the xid that both carry."""
        xid = self._send(message)
        self._pending[xid] = _Pending(message.type if isinstance(message, MultipartRequest) else None)
        return xid

    def post(self, message: Post) -> int:
        """Send a message that gets an answer only if it is refused, a `Refusal`."""
        return self._send(message)

    def commit(self, mods: Sequence[Mod]) -> int:
        """Send modifications as one ordered bundle; returns the handle that `BatchDone` carries."""
        bundle_id, self._next_bundle = self._next_bundle, self._next_bundle % 0xFFFFFFFF + 1
        return self._begin(mods, bundle_id)

    def apply(self, mods: Sequence[Mod]) -> int:
        """Send modifications one after the other; those that the switch doesn't refuse are carried out."""
        return self._begin(mods, None)

    def watch(self) -> int:
        """Ask for reports of other controllers' changes: flows, groups, meters. Returns the request's xid."""
        self._send(AsyncConfig())
        return self.request(monitor_request())

    def _begin(self, mods: Sequence[Mod], bundle_id: int | None) -> int:
        batch = Batch(tuple(mods), self._take_xids(len(mods) + STEPS), bundle_id)
        if mods:
            self._output.append(batch.start())
            self._batches.append(batch)
        else:
            self._events.append(batch.result())
        return batch.handle

    def _take_xids(self, count: int) -> int:
        """The first of `count` xids in a row; 0 is never used, the switch sends unasked messages under it."""
        if self._next_xid + count > 0xFFFFFFFF:
            self._next_xid = 1
        first = self._next_xid
        self._next_xid += count
        return first

    def _send(self, message: Outgoing) -> int:
        xid = self._take_xids(1)
        self._output.append(message.encode(xid))
        return xid

    def _take(self, xid: int, message: Message) -> None:
        match message:
            case Hello():
                self._greet(message)
            case Echo(data, is_reply):
                if not is_reply:
                    self._output.append(Echo(data, is_reply=True).encode(xid))
            case OpenFlowError():
                self._refuse(xid, message)
            case Features():
                self._learn(message)
            case MultipartPart():
                self._take_part(xid, message)
            case PacketIn() | ForeignGroupChange():
                self._events.append(message)
            case Other(MessageType.ROLE_STATUS):
                # The switch changes a role by itself only from master to slave (OpenFlow 1.4.0, 7.4.4).
                self.lose("another controller has taken the switch")
            case _:
                self._answer(xid, message)

    def _greet(self, hello: Hello) -> None:
        versions = hello.versions or frozenset(range(1, self._framer.peer_version + 1))
        if VERSION not in versions:
            supported = ", ".join(f"1.{version - 1}" for version in sorted(versions))
            self.lose(f"the switch speaks OpenFlow {supported}: allow OpenFlow14 in the bridge's `protocols`")
        elif self.state is State.GREETING:
            self.state = State.LEARNING
            self._send(Config(Fragments.NX_MATCH))
            self._send(SetPacketInFormat())
            self._send(Plain(MessageType.FEATURES_REQUEST))

    def _learn(self, features: Features) -> None:
        if self.state is State.LEARNING:
            self.state = State.READY
            self._events.append(Ready(features))

    def _refuse(self, xid: int, error: OpenFlowError) -> None:
        if self.state is State.GREETING:
            self.lose(
                f"the switch refused to talk ({error.text}): allow OpenFlow14 in the bridge's `protocols`"
            )
            return
        for batch in self._batches:
            if batch.owns(xid):
                batch.refused(xid, error)
                return
        self._pending.pop(xid, None)
        self._events.append(Refusal(xid, error))

    def _answer(self, xid: int, message: Message) -> None:
        if self._pending.pop(xid, None) is not None:
            self._events.append(SwitchReply(xid, message))
            return
        for batch in self._batches:
            if batch.owns(xid):
                if isinstance(message, Other) and message.type == MessageType.BARRIER_REPLY:
                    self._batches.remove(batch)
                    self._events.append(batch.result())
                return

    def _take_part(self, xid: int, part: MultipartPart) -> None:
        pending = self._pending.get(xid)
        if pending is None:
            if part.type == MultipartType.FLOW_MONITOR:
                self._events.extend(decode_monitor(part.body))
            return
        pending.n_parts += 1
        if part.type != pending.part_type or pending.n_parts > PARTS_MAX:
            raise MalformedMessage(
                "multipart", 0, f"part {pending.n_parts} of type {part.type}: {pending.part_type} was asked"
            )
        pending.entries.extend(_PART_DECODERS[part.type](part.body))
        if not part.has_more:
            del self._pending[xid]
            self._events.append(SwitchReply(xid, pending.entries))
