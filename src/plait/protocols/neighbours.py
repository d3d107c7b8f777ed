"""Neighbours outside, as a state machine: asked for, known, confirmed again, forgotten. No sockets, no clock.

    a packet for an unknown one --> ASKED --answer--> REACHABLE <--answer-- PROBED
                                      |                   |                    ^  |
                                      |                   +--used lately-------+  |
                                      +--3 questions--> unreachable               |
                                                      forgotten <--3 probes, or unused for long

Rule 1: time enters as `now` (monotonic seconds), what has to be done leaves as values (`take_output`).
Rule 2: an unsolicited announcement adds no neighbour; it may change the MAC of a known one.
Rule 3: everything is bounded: neighbours, and packets that wait, in number and bytes. The oldest one goes.
Rule 4: a pinned neighbour is resolved and confirmed without any packet for it.

Source: RFC 4861, 7.2 and 7.3 (for ARP alike), without its DELAY: confirmation by upper layers is not seen
here, so neighbours in use are asked.
"""

from collections import deque
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import NamedTuple

import msgspec

from plait.wire.resolution import ResolvedAddress, Sender

ASK_EVERY_S = 1.0
ASKS = 3
REACHABLE_S = 30.0
"""RFC 4861, section 10: RETRANS_TIMER, MAX_MULTICAST_SOLICIT (and UNICAST), REACHABLE_TIME."""
UNUSED_S = 600.0
"""After so long without a packet to it a neighbour is forgotten."""
MAX_NEIGHBOURS = 4096
HELD_FRAMES = 3
"""Frames held for one neighbour; RFC 4861, 7.2.2 wants at least one."""
HELD_BYTES = 256 * 1024
"""Limit of the frames held for all neighbours together."""


class Where(NamedTuple):
    """An address on an external network, by the network's id."""

    network: str
    address: str


class SendQuery(msgspec.Struct, frozen=True):
    """Send a query for the address, as `sender`: to all, or only to `mac`."""

    where: Where
    sender: Sender | None
    mac: str | None


class Learned(msgspec.Struct, frozen=True):
    """The address has this MAC, from now on."""

    where: Where
    mac: str


class Forgotten(msgspec.Struct, frozen=True):
    """Nothing is known of the address any more."""

    where: Where


class Pass(msgspec.Struct, frozen=True):
    """Send the frame on, to `mac`."""

    where: Where
    mac: str
    frame: bytes


class Unreachable(msgspec.Struct, frozen=True):
    """No host has the address that the frame had to go to: report that to its sender."""

    where: Where
    frame: bytes


Output = SendQuery | Learned | Forgotten | Pass | Unreachable


class _State(Enum):
    ASKED = auto()
    REACHABLE = auto()
    PROBED = auto()


@dataclass(slots=True)
class _Neighbour:
    """`count`: packets that had gone to the neighbour when its use was last checked, at `used_at`."""

    state: _State
    deadline: float
    used_at: float
    sender: Sender | None = None
    mac: str | None = None
    asks: int = 0
    count: int | None = None
    held: deque[bytes] = field(default_factory=deque)


class Neighbours:
    """The ARP and ND cache for external neighbours. `uniform(low, high)` adds jitter to its timers."""

    def __init__(self, uniform: Callable[[float, float], float]) -> None:
        self._uniform = uniform
        self._known: dict[Where, _Neighbour] = {}
        self._pinned: dict[Where, float] = {}
        """The earliest time at which each is resolved, if it is unknown then."""
        self._held_bytes = 0
        self._output: list[Output] = []

    def __contains__(self, where: Where) -> bool:
        return where in self._known

    def mac(self, where: Where) -> str | None:
        """The MAC of an address, as far as is known."""
        found = self._known.get(where)
        return None if found is None else found.mac

    def recall(self, where: Where, mac: str, now: float) -> None:
        """Restore a neighbour from before a restart; it is confirmed soon, but not all are at once."""
        deadline = now + self._uniform(0, REACHABLE_S)
        self._known[where] = _Neighbour(_State.REACHABLE, deadline, now, mac=mac)

    def pin(self, pinned: Iterable[Where], now: float) -> None:
        """Make these the pinned neighbours."""
        self._pinned = {where: self._pinned.get(where, now) for where in pinned}

    def missing(self, where: Where, sender: Sender, frame: bytes, now: float) -> None:
        """Hold a packet for an address whose MAC the switch does not know, and query it."""
        found = self._known.get(where)
        if found is None and len(self._known) >= MAX_NEIGHBOURS:
            return
        # The first packet for a pinned neighbour does not wait for the next query.
        if found is None or (found.mac is None and found.sender is None):
            found = self._resolve(where, sender, now)
        found.sender = sender
        if found.mac is not None:
            self._output.append(Pass(where, found.mac, frame))
            return
        self._hold(found, frame)

    def receive_answer(self, network: str, answer: ResolvedAddress, now: float) -> None:
        """Process an answer or announcement about an address (RFC 4861, 7.2.5)."""
        where = Where(network, answer.address)
        found = self._known.get(where)
        if found is None:
            return
        if found.mac is None and answer.mac is None:
            return
        is_other = answer.mac is not None and answer.mac != found.mac
        if is_other and found.mac is not None and not answer.is_override:
            if found.state is _State.REACHABLE:
                self._probe(where, found, now)
            return
        if is_other and answer.mac is not None:
            found.mac = answer.mac
            self._output.append(Learned(where, answer.mac))
        if answer.is_solicited or is_other:
            found.state, found.asks = _State.REACHABLE, 0
            # RFC 4861, 6.3.2: random, so that hosts do not all ask at once.
            found.deadline = now + REACHABLE_S * self._uniform(0.5, 1.5)
        assert found.mac is not None
        self._output += [Pass(where, found.mac, frame) for frame in self._release(found)]

    def forget(self, where: Where) -> None:
        """Drop an address whose network is gone, or no longer reached from here."""
        if (found := self._known.pop(where, None)) is not None:
            self._release(found)
            self._output.append(Forgotten(where))

    def due(self, now: float) -> list[Where]:
        """Neighbours to be confirmed if they are in use: see `confirm`."""
        return [
            where
            for where, found in self._known.items()
            if found.state is _State.REACHABLE and found.deadline <= now
        ]

    def confirm(self, counts: Mapping[Where, int], now: float) -> None:
        """`counts`: packets that went to neighbours so far; one that is not in it counts as used."""
        for where in self.due(now):
            found = self._known[where]
            count = counts.get(where)
            if count is None or count != found.count:
                found.count, found.used_at = count, now
                self._probe(where, found, now)
            elif where in self._pinned:
                found.sender = None  # The last sender's MAC may have moved to another host.
                self._probe(where, found, now)
            elif now - found.used_at >= UNUSED_S:
                self.forget(where)
            else:
                found.deadline = now + REACHABLE_S

    def tick(self, now: float) -> None:
        """Repeat unanswered queries, and give up after `ASKS`. Resolve pinned neighbours."""
        for where, at in self._unknown_pinned().items():
            if at <= now:
                self._pinned[where] = now + REACHABLE_S
                self._resolve(where, None, now)
        for where, found in list(self._known.items()):
            if found.state is _State.REACHABLE or found.deadline > now:
                continue
            if found.asks < ASKS:
                found.asks += 1
                found.deadline = now + ASK_EVERY_S
                self._output.append(SendQuery(where, found.sender, found.mac))
                continue
            del self._known[where]
            if found.mac is not None:
                self._output.append(Forgotten(where))
            self._output += [Unreachable(where, frame) for frame in self._release(found)]

    def next_deadline(self) -> float | None:
        """When `tick` or `confirm` has something to do; None: never without another event."""
        deadlines = (found.deadline for found in self._known.values())
        return min((*deadlines, *self._unknown_pinned().values()), default=None)

    def take_output(self) -> list[Output]:
        """Return the pending outputs in order, each once."""
        output, self._output = self._output, []
        return output

    def _unknown_pinned(self) -> dict[Where, float]:
        return {where: at for where, at in self._pinned.items() if where not in self._known}

    def _resolve(self, where: Where, sender: Sender | None, now: float) -> _Neighbour:
        self._known[where] = _Neighbour(_State.ASKED, now + ASK_EVERY_S, now, sender=sender, asks=1)
        self._output.append(SendQuery(where, sender, None))
        return self._known[where]

    def _probe(self, where: Where, found: _Neighbour, now: float) -> None:
        found.state, found.asks, found.deadline = _State.PROBED, 1, now + ASK_EVERY_S
        self._output.append(SendQuery(where, found.sender, found.mac))

    def _hold(self, found: _Neighbour, frame: bytes) -> None:
        if self._held_bytes + len(frame) > HELD_BYTES:
            return
        if len(found.held) >= HELD_FRAMES:
            self._held_bytes -= len(found.held.popleft())
        found.held.append(frame)
        self._held_bytes += len(frame)

    def _release(self, found: _Neighbour) -> list[bytes]:
        frames = list(found.held)
        found.held.clear()
        self._held_bytes -= sum(map(len, frames))
        return frames
