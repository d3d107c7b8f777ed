"""The contents of a store in memory: items, the keys of leases, and a history. No clock, no sockets.

It is the plainest definition of what a commit does. `memory.py` adds time; `ordered/` replicates it.
"""

from bisect import bisect_left, insort
from collections import deque
from collections.abc import Iterable, Sequence

from plait.store.api import (
    ABSENT,
    Batch,
    Change,
    Committed,
    Compacted,
    Compare,
    Conflict,
    Delete,
    Item,
    KeyAt,
    LeaseId,
    LeaseLost,
    PrefixUnchanged,
    Put,
    Revision,
    Snapshot,
    Write,
    WrittenSince,
)
from plait.store.interest import History, Interest
from plait.store.limits import after_prefix

_BATCH_CHANGES = 1000

Row = tuple[str, bytes, Revision, LeaseId | None]
"""An item with its key and its lease."""


class Contents:
    """Commits wake the watches of `interest`; `history_commits` is how far back a watch can begin."""

    def __init__(self, interest: Interest, *, history_commits: int) -> None:
        self.revision = ABSENT
        self.items: dict[str, Item] = {}
        self._sorted_keys: list[str] = []
        self._history: deque[tuple[Change, ...]] = deque(maxlen=history_commits)
        self._leased: dict[LeaseId, set[str]] = {}
        self._lease_of: dict[str, LeaseId] = {}
        self._interest = interest

    def snapshot(self, prefix: str, most: int | None = None) -> Snapshot:
        return self.get(self._keys_under(prefix)[:most])

    def get(self, keys: Iterable[str]) -> Snapshot:
        return Snapshot(self.revision, {key: self.items[key] for key in keys if key in self.items})

    def commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> Committed | Conflict:
        """Raises LeaseLost."""
        failed = tuple(compare for compare in compares if not self._holds(compare))
        if failed:
            return Conflict(failed)
        for write in writes:
            if isinstance(write, Put) and write.lease is not None and write.lease not in self._leased:
                raise LeaseLost(f"lease {write.lease} is gone: grant a new one and write again")
        self.apply(writes)
        return Committed(self.revision)

    def grant(self, lease: LeaseId) -> None:
        self._leased.setdefault(lease, set())

    def revoke(self, lease: LeaseId) -> None:
        if lease in self._leased:
            self.apply([Delete(key) for key in sorted(self._leased[lease])])
            del self._leased[lease]

    def history(self, prefix: str, first: Revision) -> History:
        """Return whole commits from `first` on, about `_BATCH_CHANGES` changes at most. Raises Compacted."""
        if first <= self._compacted:
            raise Compacted(
                f"revision {first} has been compacted, up to {self._compacted}: take a new snapshot"
            )
        found: list[Change] = []
        at = first - 1
        while at < self.revision and len(found) < _BATCH_CHANGES:
            at += 1
            commit = self._history[at - self._compacted - 1]
            found.extend(change for change in commit if change.key.startswith(prefix))
        return History(Batch(Revision(at), tuple(found)), more=at < self.revision)

    def compact(self, revision: Revision) -> None:
        """Discard the history up to and including `revision`."""
        while self._history and self._compacted < revision:
            self._history.popleft()

    def rows(self) -> list[Row]:
        """Return all items, for `restore`."""
        return [(key, item.value, item.revision, self._lease_of.get(key)) for key, item in self.items.items()]

    def restore(self, revision: Revision, rows: Iterable[Row]) -> None:
        """Fill empty contents, after the leases of `rows` were granted."""
        self.revision = revision
        for key, value, written, lease in rows:
            self.items[key] = Item(value, written)
            if lease is not None:
                self._lease_of[key] = lease
                self._leased[lease].add(key)
        self._sorted_keys = sorted(self.items)

    @property
    def _compacted(self) -> int:
        return self.revision - len(self._history)

    def _keys_under(self, prefix: str) -> list[str]:
        first = bisect_left(self._sorted_keys, prefix)
        end = after_prefix(prefix)
        last = len(self._sorted_keys) if end is None else bisect_left(self._sorted_keys, end)
        return self._sorted_keys[first:last]

    def _holds(self, compare: Compare) -> bool:
        match compare:
            case KeyAt(key, revision):
                item = self.items.get(key)
                return (ABSENT if item is None else item.revision) == revision
            case WrittenSince(key, revision):
                item = self.items.get(key)
                return (ABSENT if item is None else item.revision) >= revision
            case PrefixUnchanged(prefix, revision):
                return all(self.items[key].revision <= revision for key in self._keys_under(prefix))

    def apply(self, writes: Iterable[Write]) -> None:
        """Apply one commit. Writes that change nothing create no revision."""
        effective = [write for write in writes if isinstance(write, Put) or write.key in self.items]
        if not effective:
            return
        self.revision = Revision(self.revision + 1)
        for write in effective:
            self._write(write)
        changes = tuple(
            Change(write.key, write.value if isinstance(write, Put) else None) for write in effective
        )
        self._history.append(changes)
        self._interest.touch(self.revision, (change.key for change in changes))

    def _write(self, write: Write) -> None:
        if (lease := self._lease_of.pop(write.key, None)) is not None:
            self._leased[lease].discard(write.key)
        if isinstance(write, Delete):
            del self.items[write.key]
            del self._sorted_keys[bisect_left(self._sorted_keys, write.key)]
            return
        if write.key not in self.items:
            insort(self._sorted_keys, write.key)
        self.items[write.key] = Item(write.value, self.revision)
        if write.lease is not None:
            self._lease_of[write.key] = write.lease
            self._leased[write.lease].add(write.key)
