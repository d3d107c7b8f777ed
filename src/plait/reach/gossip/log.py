"""One host's log on one topic: keys and values, each with the version at which it last changed.

Rule 1: only the owner writes, and every write has a higher version than all before it, on any topic.
Rule 2: a copy at version v has the right value of every key that last changed at v or before. So it lacks
exactly the changes since v, and no removed key can return.
Rule 3: removed keys are remembered (None) for hosts that were unreachable; at most as many as there are other
keys. A host with a copy from before `floor` gets the whole log. No timer, no "grace" for tombstones.

Rule 4: a restarted owner may not know its last writes, and may count from a lower version. So every
version has the owner's life in its last bits, and a copy from another life is replaced by the whole log.

Rule 5: every log has a sum over owner, version and records. The owner signs it (`authors.py`).

Logs are values: nothing changes them, a write makes a new one.
"""

from collections.abc import Iterable
from hashlib import shake_128

import msgspec

from plait.wire.gossip.messages import Delta

Change = tuple[str, bytes | None]

LIVES = 2**20
_LEAST_TOMBSTONES = 64
_SUM_BYTES = 256
"""Records are joined by addition, so a change costs what changed (AdHash: Bellare, Micciancio, Eurocrypt
1997). To find other records of the same sum is the generalized birthday problem (Wagner, Crypto 2002): with a
million records still more than 2**110 steps.
"""
_SUMS = 2 ** (8 * _SUM_BYTES)
_MARKS = 2**64


class Log(msgspec.Struct, frozen=True):
    """One host's log on one topic, immutable. `entries` are in the order of their versions."""

    owner: str
    version: int
    floor: int
    entries: dict[str, tuple[int, bytes | None]]
    sum: int
    signature: bytes = b""

    @property
    def mark(self) -> int:
        """64 bits of the sum, which are enough for hosts that trust each other; see `topic.py`."""
        return self.sum % _MARKS

    def sum_bytes(self) -> bytes:
        return self.sum.to_bytes(_SUM_BYTES, "big")

    def with_signature(self, signature: bytes) -> "Log":
        return Log(self.owner, self.version, self.floor, self.entries, self.sum, signature)

    def get(self, key: str) -> bytes | None:
        return self.entries.get(key, _NOTHING)[1]

    def records(self) -> list[tuple[str, bytes]]:
        """Return the keys that are not removed, with their values."""
        return [(key, value) for key, (_, value) in self.entries.items() if value is not None]

    def since(self, topic: str, version: int) -> Delta:
        """Return the changes that a host with this log at `version` lacks."""
        if version < self.floor or not self.is_of_life(version):
            return Delta(topic, self.owner, 0, self.version, tuple(self.records()), self.signature)
        changed: list[Change] = []
        for key, (at, value) in reversed(self.entries.items()):
            if at <= version:
                break
            changed.append((key, value))
        return Delta(topic, self.owner, version, self.version, tuple(reversed(changed)), self.signature)

    def is_of_life(self, version: int) -> bool:
        """Whether the owner has not restarted between that version and this one."""
        return version % LIVES == self.version % LIVES

    def written(self, changes: Iterable[Change], version: int, signature: bytes = b"") -> "Log":
        """Return the log with `changes`, which were made at `version`."""
        entries = self.entries.copy()
        total = self.sum - _sum_of_version(self.owner, self.version) + _sum_of_version(self.owner, version)
        for key, value in changes:
            total -= _sum_of(self.owner, key, entries.pop(key, _NOTHING)[1])
            total += _sum_of(self.owner, key, value)
            entries[key] = version, value
        return Log(self.owner, version, _trim(entries, self.floor), entries, total % _SUMS, signature)

    def take(self, delta: Delta) -> tuple["Log", list[Change]]:
        """Return this log with `delta` applied, and the changed values.

        The delta has to be newer, and to begin (`base`) at our version or before.
        """
        if delta.base:
            changed = [(key, value) for key, value in delta.records if self.get(key) != value]
            return self.written(delta.records, delta.version, delta.signature), changed
        whole = begun(delta.owner, delta.version, delta.records, delta.signature)
        gone = [(key, None) for key, _ in self.records() if whole.get(key) is None]
        return whole, [*gone, *((key, value) for key, value in whole.records() if self.get(key) != value)]


_NOTHING: tuple[int, bytes | None] = (0, None)


def begun(owner: str, version: int, records: Iterable[Change] = (), signature: bytes = b"") -> Log:
    """Return a log that begins at `version`, without any history."""
    entries: dict[str, tuple[int, bytes | None]] = {
        key: (version, value) for key, value in records if value is not None
    }
    total = _sum_of_version(owner, version)
    for key, (_, value) in entries.items():
        total += _sum_of(owner, key, value)
    return Log(owner, version, version, entries, total % _SUMS, signature)


def nothing(owner: str) -> Log:
    """Return the log of an owner that never wrote one."""
    return begun(owner, 0)


def _sum_of_version(owner: str, version: int) -> int:
    # No record has this key.
    return _sum_of(owner, "", b"%d" % version)


def _sum_of(owner: str, key: str, value: bytes | None) -> int:
    """Return a record's part in the sum of its log; 0 for a removed one."""
    if value is None:
        return 0
    data = f"{len(owner)} {len(key)} {owner}{key}".encode() + value
    return int.from_bytes(shake_128(data).digest(_SUM_BYTES), "big")


def _trim(entries: dict[str, tuple[int, bytes | None]], floor: int) -> int:
    """Forget the older half of the removed keys when they are more than all others; the new floor."""
    removed = [key for key, (_, value) in entries.items() if value is None] if _may_be_much(entries) else []
    if len(removed) <= max(_LEAST_TOMBSTONES, len(entries) - len(removed)):
        return floor
    for key in removed[: len(removed) // 2]:
        floor = entries.pop(key)[0]
    return floor


def _may_be_much(entries: dict[str, tuple[int, bytes | None]]) -> bool:
    """Counting costs time; it is done when the dictionary has as many entries as it could be about."""
    return len(entries) > _LEAST_TOMBSTONES
