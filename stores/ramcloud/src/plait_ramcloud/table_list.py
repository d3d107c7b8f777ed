"""A list in a table: an object for each entry and pulse, and the floor, up to which entries are removed.

Rule 1: a writer takes the first free position, by a write that is rejected if the key exists.
Rule 2: `trim` raises the floor before it removes, and others check the floor after their read or write. So a
removed position is never taken for a free one.
"""

from plait_ramcloud.library import REPLACED, Failed, Table

_FLOOR, _SWEPT = "floor", "swept"
_BATCH = 50
"""Objects in one call: a renewal of a lease may wait behind it."""


class TableList:
    """The calls of `Log` and `Pulses`, blocking. They raise Failed."""

    def __init__(self, table: Table) -> None:
        self._table = table
        self._known = 0

    def append(self, entry: bytes) -> None:
        while not self._table.write(_entry(position := self.last() + 1), entry, version=0):
            pass
        if self.floor() >= position:
            self._table.remove(_entry(position))
            raise Failed(f"entry {position} was removed while it was written")
        self._known = position

    def read(self, first: int) -> list[bytes]:
        """Return some entries from a position on."""
        found: list[bytes] = []
        while len(found) < _BATCH and (stored := self._table.read(_entry(first + len(found))))[1]:
            found.append(stored[0])
        if self.floor() >= first:
            raise Failed(f"entry {first} was removed before it was read")
        self._known = max(self._known, first + len(found) - 1)
        return found

    def last(self) -> int:
        while True:
            while self._table.read(_entry(self._known + 1))[1]:
                self._known += 1
            is_kept, floor = self._table.has(_entry(self._known)), self.floor()
            if floor > self._known:
                self._known = floor
            elif is_kept or floor == self._known:
                return self._known
            else:
                # The library reconnects unseen, also to a cluster that was restored.
                raise Failed(REPLACED)

    def floor(self) -> int:
        return self._number(_FLOOR)

    def trim(self, up_to: int) -> bool:
        """Remove some entries, also those that an interrupted call has left. Return whether more remain."""
        while int((floor := self._table.read(_FLOOR))[0] or 0) < up_to:
            self._table.write(_FLOOR, b"%d" % up_to, version=floor[1])
        old = range(self._number(_SWEPT) + 1, up_to + 1)[:_BATCH]
        for position in old:
            self._table.remove(_entry(position))
        return bool(old) and self._table.write(_SWEPT, b"%d" % old[-1])

    def write_pulse(self, lease: int, pulse: int) -> None:
        self._table.write(f"pulse/{lease}", b"%d" % pulse)

    def read_pulse(self, lease: int) -> int:
        return self._number(f"pulse/{lease}")

    def remove_pulse(self, lease: int) -> None:
        self._table.remove(f"pulse/{lease}")

    def _number(self, key: str) -> int:
        return int(self._table.read(key)[0] or 0)


def _entry(position: int) -> str:
    return f"entry/{position}"
