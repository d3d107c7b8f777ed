"""The store as a function of its list. No sockets, no clock.

Rule 1: contents depend on the entries alone, so all clients have the same at the same position.
Rule 2: no clocks are compared. A client that has seen a lease unrenewed for its time appends its end.
Rule 3: checkpoints are entries, too, and the list is trimmed only before a whole one. A client that finds the
list trimmed reads on to that checkpoint, and begins there.
Rule 4: the writer of the entry that makes a checkpoint due writes it.
Rule 5: each entry has a digest of the list as its writer has read it. So readers notice if the servers of a
cluster have different entries at one position.

Replicas can differ: NATS 2.9.10 kept different entries at one position. No client knows which copy is right,
so the difference is reported and not repaired. It is seen only once a client of the other copy writes.
"""

import zlib
from collections import defaultdict, deque
from collections.abc import Iterable
from typing import NamedTuple, assert_never

import msgspec

from plait.store.api import Committed, Conflict, LeaseId, LeaseLost, Revision, StoreUnavailable
from plait.store.contents import Contents
from plait.store.interest import Interest
from plait.store.ordered.entries import Checkpoint, Commit, Entry, Lease, Part, Renew, Request, Revoke
from plait.store.remote.arguments import compare_of, write_of

HISTORY_COMMITS = 2000
PART_BYTES = 500_000
CHECKPOINT_EVERY_BYTES = 1_000_000
"""Entries between two checkpoints of a small store. A large one waits for twice its checkpoint's size."""

_ENTRY_COST_BYTES = 1000
"""A new client needs about as long for one more entry as for this many more bytes."""

_DIGEST_FACTOR, _DIGEST_MODULUS = 1_000_003, 2**61 - 1

_decode = msgspec.msgpack.Decoder(Entry).decode

Outcome = Committed | Conflict | None
"""None: the request's lease is gone."""


class Applied(NamedTuple):
    """The result of the entry `id`, for its writer."""

    id: int
    outcome: Outcome
    is_checkpoint_due: bool


class Replica:
    """`contents` as of `position`; commits wake the watches of `interest`.

    `has_diverged`: another client has read other entries than this one.
    """

    def __init__(self, interest: Interest) -> None:
        self.position = 0
        self.contents = Contents(interest, history_commits=HISTORY_COMMITS)
        self.leases: dict[LeaseId, Lease] = {}
        self.has_diverged = False
        self._digests = deque([0], maxlen=HISTORY_COMMITS)
        """By position; empty after a checkpoint that has none."""
        self._deadlines: dict[LeaseId, float] = {}
        self._stamps = deque([0], maxlen=HISTORY_COMMITS)
        self._until_checkpoint_bytes = CHECKPOINT_EVERY_BYTES
        self._checkpoints: deque[int] = deque(maxlen=8)
        self._early: dict[int, bytes] = {}
        self._parts: defaultdict[int, list[bytes]] = defaultdict(list)

    def receive(self, position: int, data: bytes, now: float) -> Applied | None:
        """Take the next entry; None while a checkpoint is missing. Raises StoreUnavailable."""
        try:
            entry = _decode(data)
            if not self.position and position > 1:
                self._early[position] = data
                self._seek_checkpoint(entry.request, now)
                return None
        except (ValueError, zlib.error, msgspec.DecodeError):
            raise StoreUnavailable(
                f"entry {position} is from a newer Plait or from another program"
            ) from None
        if position != self.position + 1:
            raise StoreUnavailable(f"entry {self.position + 1} was removed before it was read")
        self._extend_digest(entry)
        self.position = position
        before = self.contents.revision
        self._until_checkpoint_bytes -= len(data) + _ENTRY_COST_BYTES
        outcome = self._apply(entry.request, now)
        if self.contents.revision != before:
            self._stamps.append(entry.id)
        if is_due := self._until_checkpoint_bytes <= 0:
            # Another writer takes over if this one ends first.
            self._until_checkpoint_bytes = CHECKPOINT_EVERY_BYTES // 2
        return Applied(entry.id, outcome, is_due)

    @property
    def seen(self) -> tuple[int, int] | None:
        """See `Entry`."""
        return (self.position, self._digests[-1]) if self._digests else None

    def stamp(self, revision: Revision) -> int | None:
        """Return the stamp of one of the last commits."""
        age = self.contents.revision - revision
        return self._stamps[-1 - age] if 0 <= age < len(self._stamps) else None

    def overdue(self, now: float) -> list[Revoke]:
        """Return the requests that end the leases whose time is over."""
        due = (lease for lease, deadline in self._deadlines.items() if deadline <= now)
        return [Revoke(lease, self.leases[lease].renewed) for lease in due]

    def deadlines(self) -> Iterable[float]:
        """Return the times at which the leases are overdue."""
        return self._deadlines.values()

    def checkpoint(self) -> Checkpoint:
        """Return a copy of the store as of `position`."""
        contents, digest = self.contents, self._digests[-1] if self._digests else None
        return Checkpoint(contents.revision, list(self._stamps), dict(self.leases), contents.rows(), digest)

    def checkpoint_before(self, position: int) -> int:
        """Return the position as of which the last checkpoint before `position` was begun; 0 without one."""
        return max((as_of for as_of in self._checkpoints if as_of < position), default=0)

    def _extend_digest(self, entry: Entry) -> None:
        """Compare the writer's digest with this replica's, and add the entry."""
        if not self._digests:
            return
        if entry.seen is not None:
            position, digest = entry.seen
            if 0 <= (age := self.position - position) < len(self._digests):
                self.has_diverged |= self._digests[-1 - age] != digest
        self._digests.append((self._digests[-1] * _DIGEST_FACTOR + entry.id) % _DIGEST_MODULUS)

    def _apply(self, request: Request, now: float) -> Outcome:
        match request:
            case Commit(compares, writes):
                try:
                    return self.contents.commit([*map(compare_of, compares)], [*map(write_of, writes)])
                except LeaseLost:
                    return None
            case Renew(lease, unix_s, ttl_s, short_ttl_s, has_pulses):
                if not ttl_s:
                    if lease not in self.leases:
                        return None
                    ttl_s, short_ttl_s = self.leases[lease].ttl_s, self.leases[lease].short_ttl_s
                self._hold(lease, Lease(ttl_s, self.position, unix_s, short_ttl_s, has_pulses), now)
            case Revoke(lease, renewed):
                if lease in self.leases and renewed in (None, self.leases[lease].renewed):
                    del self.leases[lease], self._deadlines[lease]
                    self.contents.revoke(lease)
            case Part(as_of=as_of, count=count):
                if as_of not in self._checkpoints:
                    self._checkpoints.append(as_of)
                self._until_checkpoint_bytes = max(CHECKPOINT_EVERY_BYTES, 2 * count * PART_BYTES)
            case _:
                assert_never(request)
        return Committed(self.contents.revision)

    def _hold(self, lease: LeaseId, held: Lease, now: float) -> None:
        self.contents.grant(lease)
        self.leases[lease] = held
        self._deadlines[lease] = now + (held.ttl_s if held.has_pulses else held.life_s)

    def _seek_checkpoint(self, part: Request, now: float) -> None:
        if not isinstance(part, Part) or part.as_of + 1 not in self._early:
            return
        parts = self._parts[part.checkpoint]
        parts.append(part.data)
        if len(parts) < part.count:
            return
        checkpoint = msgspec.msgpack.decode(zlib.decompress(b"".join(parts)), type=Checkpoint)
        for lease, held in checkpoint.leases.items():
            self._hold(lease, held, now)
        self.contents.restore(checkpoint.revision, checkpoint.rows)
        self._stamps = deque(checkpoint.stamps, maxlen=HISTORY_COMMITS)
        self._digests = deque(() if checkpoint.digest is None else [checkpoint.digest], HISTORY_COMMITS)
        self.position = part.as_of
        early, self._early = self._early, {}
        self._parts.clear()
        for position, data in early.items():
            if position > part.as_of:
                self.receive(position, data, now)


def parts_of(checkpoint: Checkpoint, *, id: int, as_of: int) -> list[Part]:
    """Compress a checkpoint, and cut it into entries, which must be appended in this order."""
    data = zlib.compress(msgspec.msgpack.encode(checkpoint), 1)
    starts = range(0, len(data), PART_BYTES)
    return [Part(id, as_of, len(starts), data[start : start + PART_BYTES]) for start in starts]
