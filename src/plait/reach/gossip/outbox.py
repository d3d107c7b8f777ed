"""A host's unsent messages, queued by receiver and joined into packets, and its rumours.

The queue of rumours holds names of logs with recent changes, and how often each was sent. A message is made
from the log's state when it is sent.

Rule 1: one entry for each log. So the queue is no longer than the number of logs, and a log that changes
often is sent no more often than others.
Rule 2: first in, first out; a sent log goes to the end of the queue. So every log gets its turn, the host's
own too.
Rule 3: changes are sent in rounds; the first begins at once. A change of the host's own log starts a round
early, at most once between two regular rounds.
"""

from collections.abc import Iterable, Iterator

import msgspec

from plait.reach.gossip.options import Timing
from plait.wire.gossip.encryption import OVERHEAD_BYTES
from plait.wire.gossip.messages import MAX_DATAGRAM_BYTES, Accusation, encoded_name, packet

_HEAD_BYTES = 8
MOST_DATAGRAMS = 8
"""More than this many datagrams for one receiver go by TCP."""
_STREAMED_BYTES = 32 * 1024
"""The receiver does nothing else while it reads this many bytes: some 10 ms, most of it for signatures."""
LogKey = tuple[str, str]
"""(topic, owner)"""


class Outgoing(msgspec.Struct, frozen=True):
    """Packets for one address: datagrams, or, if `is_stream`, a stream that carries them in order."""

    address: str
    packets: tuple[bytes, ...]
    is_stream: bool


class Outbox:
    """The queues of outgoing messages. `room_bytes`: the total size of the messages in one datagram."""

    def __init__(self, sender: str) -> None:
        self._sender = encoded_name(sender)
        self.room_bytes = MAX_DATAGRAM_BYTES - OVERHEAD_BYTES - _HEAD_BYTES - len(self._sender)
        self._waiting: dict[str, list[bytes]] = {}
        self._whole: set[str] = set()

    def send(self, address: str, *messages: bytes) -> None:
        """Queue messages that may be lost or reordered."""
        if (waiting := self._waiting.get(address)) is None:
            self._waiting[address] = [*messages]
        else:
            waiting += messages

    def send_whole(self, address: str, messages: Iterable[bytes]) -> None:
        """Queue messages so that the last one arrives only if all arrive, in this order."""
        self.send(address, *messages)
        self._whole.add(address)

    def take(self) -> list[Outgoing]:
        """Return all queued messages, in their order."""
        if not self._waiting:
            return []
        waiting, self._waiting = self._waiting, {}
        packed = [self._packed(address, messages) for address, messages in waiting.items()]
        self._whole.clear()
        return packed

    def _packed(self, address: str, messages: list[bytes]) -> Outgoing:
        size = 0
        for message in messages:
            size += len(message)
        if size <= self.room_bytes:
            return Outgoing(address, (packet(self._sender, messages),), False)
        is_large = size > MOST_DATAGRAMS * self.room_bytes or max(map(len, messages)) > self.room_bytes
        is_stream = is_large or address in self._whole
        portions = self._portions(messages, _STREAMED_BYTES if is_stream else self.room_bytes)
        return Outgoing(address, tuple(portions), is_stream)

    def _portions(self, messages: Iterable[bytes], room_bytes: int) -> Iterable[bytes]:
        portion: list[bytes] = []
        size = 0
        for message in messages:
            if portion and size + len(message) > room_bytes:
                yield packet(self._sender, portion)
                portion, size = [], 0
            portion.append(message)
            size += len(message)
        yield packet(self._sender, portion)


class _Step(msgspec.Struct, gc=False):
    """Changes after version `base`, to be sent `left` times more."""

    base: int
    left: int


class Rumours:
    """The recent changes that one host passes on."""

    def __init__(self, timing: Timing, now: float) -> None:
        self._rounds = timing.rounds
        self._round_s = timing.round_s
        self.due = now
        """When the next round begins, if there are changes to send."""
        self._last_round = self._next_haste = now
        self._logs: dict[LogKey, list[_Step]] = {}
        self._accusations: dict[tuple[str, str], tuple[Accusation, int]] = {}

    def __bool__(self) -> bool:
        return bool(self._logs or self._accusations)

    def __len__(self) -> int:
        return len(self._logs) + len(self._accusations)

    def log(self, topic: str, owner: str, base: int, now: float, *, is_own: bool) -> None:
        """Queue the owner's changes after version `base`."""
        self._wake(now)
        if is_own and self.due > now >= self._next_haste:
            self.due, self._next_haste = now, now + self._round_s
        steps = self._logs.setdefault((topic, owner), [])
        steps.append(_Step(base, self._rounds))
        if len(steps) > 2 * self._rounds:
            # The log changes faster than it is sent. Few hosts lack the older changes, and these hosts ask.
            del steps[: -self._rounds]

    def accusation(self, accusation: Accusation, now: float) -> None:
        """A later one of the same accuser takes the place of an earlier one."""
        self._wake(now)
        self._accusations[accusation.target, accusation.accuser] = accusation, self._rounds

    def begin_round(self, now: float) -> None:
        self._last_round, self.due = now, now + self._round_s

    def clear(self, target: str, version: int) -> None:
        """Drop accusations that the host has refuted by writing this version."""
        for key in [key for key in self._accusations if key[0] == target]:
            if self._accusations[key][0].version < version:
                del self._accusations[key]

    def drop(self, topic: str) -> None:
        """Stop sending changes on this topic."""
        for log in [log for log in self._logs if log[0] == topic]:
            del self._logs[log]

    def accusations(self) -> Iterator[Accusation]:
        """Yield the accusations to send in this round."""
        for key, (accusation, left) in list(self._accusations.items()):
            if left > 1:
                self._accusations[key] = accusation, left - 1
            else:
                del self._accusations[key]
            yield accusation

    def logs(self) -> list[tuple[LogKey, int]]:
        """Return the logs to send, the oldest entry first, each with the version that receivers have."""
        return [(key, steps[0].base) for key, steps in self._logs.items()]

    def sent(self, key: LogKey) -> None:
        """Note that a log's changes were sent once more."""
        steps = self._logs.pop(key)
        for step in steps:
            step.left -= 1
        if left := [step for step in steps if step.left > 0]:
            self._logs[key] = left

    def _wake(self, now: float) -> None:
        if not self:
            self.due = max(now, self._last_round + self._round_s)
