"""A list in a table: an object for each entry and pulse, and the floor, up to which entries are removed.

RAMCloud can lose a table, or its newest writes. Its library reconnects unseen, and repeats a pending write in
whatever table then has the same number. Rules 3 to 5 keep two such histories apart.

Rule 1: a writer takes the first free position, by a write that is rejected if another writer was faster.
Rule 2: `trim` raises the floor, and then removes the oldest entries first. So a removed position is never
taken for a free one.
Rule 3: all keys begin with the list's random origin, so a late write does not reach a list that replaces it.
Rule 4: an entry has a random stamp, and names that of its predecessor. An entry that names another one was
written after its predecessor was lost, and its position counts as free.
Rule 5: a call ends by checking that the entry at which it began is still there.
"""

import itertools
import os
import random
import time
from typing import NamedTuple

from plait_ramcloud.library import REPLACED, Failed, Table

_ORIGIN = "origin"
_STAMP_BYTES = 8
_MAX_PAUSE_S = 0.5
_BATCH = 50
"""Objects in one call: a renewal of a lease may wait behind it."""


class _Mark(NamedTuple):
    """An entry's position and stamp. The origin is the stamp of position 0."""

    position: int
    stamp: bytes


class _Slot(NamedTuple):
    """The object at a position. Its value is `stamp`, `previous` and `entry`; `version` is 0 without one."""

    stamp: bytes
    previous: bytes
    entry: bytes
    version: int


class TableList:
    """The calls of `Log` and `Pulses`, blocking. They raise Failed."""

    def __init__(self, table: Table) -> None:
        self._table = table
        while not (origin := table.read(_ORIGIN)[0]):
            table.write(_ORIGIN, os.urandom(_STAMP_BYTES), version=0)
        self._origin = origin
        self._read = self._last = self._floor()[0]

    def append(self, entry: bytes) -> None:
        stamp = os.urandom(_STAMP_BYTES)
        for attempt in itertools.count(1):
            began = time.monotonic()
            version, last = self._find_end(), self._last
            position = last.position + 1
            if self._table.write(self._key(position), stamp + last.stamp + entry, version):
                break
            # Without a pause all writers would race again, which costs the square of their number.
            time.sleep(random.uniform(0, min(_MAX_PAUSE_S, 2**attempt * (time.monotonic() - began))))
        if not self._is_kept(last):
            self._table.remove(self._key(position))
            raise Failed(f"entry {position} was removed while it was written")
        self._last = _Mark(position, stamp)

    def read(self) -> list[tuple[int, bytes]]:
        """Return some of the entries that this has not returned yet, with their positions."""
        marks, found = [self._read], list[tuple[int, bytes]]()
        while (
            len(found) < _BATCH and (slot := self._slot(marks[-1].position + 1)).previous == marks[-1].stamp
        ):
            marks.append(_Mark(marks[-1].position + 1, slot.stamp))
            found.append((marks[-1].position, slot.entry))
        # A poll in vain does not fetch the last entry, which may be large.
        if (found or self._last != self._read) and not self._is_kept(self._read):
            raise Failed(f"entry {self._read.position + 1} was removed before it was read")
        self._read = marks[-1]
        if self._last in marks:
            self._last = self._read
        return found

    def last(self) -> int:
        self._find_end()
        return self._last.position

    def trim(self, up_to: int) -> bool:
        """Remove some entries, also those that an interrupted call has left. Return whether more remain."""
        while True:
            slot, (floor, version) = self._slot(up_to), self._floor()
            if floor.position >= up_to:
                break
            if not slot.version:
                raise Failed(REPLACED)
            self._table.write(self._key("floor"), slot.stamp + b"%d" % up_to, version)
        old = range(self._number("swept") + 1, up_to + 1)[:_BATCH]
        for position in old:
            self._table.remove(self._key(position))
        return bool(old) and self._table.write(self._key("swept"), b"%d" % old[-1])

    def write_pulse(self, lease: int, pulse: int) -> None:
        self._table.write(self._key(f"pulse/{lease}"), b"%d" % pulse)

    def read_pulse(self, lease: int) -> int:
        return self._number(f"pulse/{lease}")

    def remove_pulse(self, lease: int) -> None:
        self._table.remove(self._key(f"pulse/{lease}"))

    def _find_end(self) -> int:
        """Move `_last` to the last entry, and return the version of the object at the next position."""
        while True:
            last = self._last
            while (slot := self._slot(last.position + 1)).previous == last.stamp:
                last = _Mark(last.position + 1, slot.stamp)
            # An entry that names another predecessor may be replaced only if `last` is still there.
            if self._is_kept(self._last) and (not slot.version or self._is_kept(last)):
                self._last = last
                return slot.version
            self._last = self._floor()[0]

    def _is_kept(self, mark: _Mark) -> bool:
        """Return False if the entry after `mark` may be trimmed. Raises Failed if `mark` was lost."""
        if self._slot(mark.position).stamp == mark.stamp:
            return True
        floor = self._floor()[0]
        if floor.position <= mark.position and (
            floor != mark or self._table.read(_ORIGIN)[0] != self._origin
        ):
            raise Failed(REPLACED)
        return floor == mark

    def _floor(self) -> tuple[_Mark, int]:
        """Return the last entry that was trimmed, and the version of this record."""
        value, version = self._table.read(self._key("floor"))
        return _Mark(int(value[_STAMP_BYTES:] or 0), value[:_STAMP_BYTES] or self._origin), version

    def _slot(self, position: int) -> _Slot:
        value, version = self._table.read(self._key(position))
        size = _STAMP_BYTES
        return _Slot(value[:size], value[size : 2 * size], value[2 * size :], version)

    def _number(self, name: str) -> int:
        return int(self._table.read(self._key(name))[0] or 0)

    def _key(self, name: str | int) -> str:
        return f"{self._origin.hex()}/{name}"
