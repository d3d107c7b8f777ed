"""The keys of a view that each result was computed from: it is computed again when one of them changes.

Only the latest reads count: a reader that reads less than before, or is gone, leaves nothing behind.
"""

from collections.abc import Hashable, Iterable, Iterator
from typing import Generic, TypeVar

from plait.model.view.records import Key

K = TypeVar("K", bound=Hashable)


class Readers(Generic[K]):
    """The keys that each reader read last, indexed by reader and by key."""

    __slots__ = ("_readers", "_reads")

    def __init__(self) -> None:
        self._reads: dict[K, frozenset[Key]] = {}
        self._readers: dict[Key, set[K]] = {}

    def __contains__(self, reader: K) -> bool:
        return reader in self._reads

    def __iter__(self) -> Iterator[K]:
        return iter(self._reads)

    def at(self, key: Key) -> Iterable[K]:
        """Return the readers of one key, without a copy."""
        return self._readers.get(key, ())

    def remember(self, reader: K, reads: Iterable[Key]) -> None:
        """Record that `reader` has read these keys, replacing its earlier reads."""
        fresh, before = frozenset(reads), self._reads.get(reader, frozenset())
        if fresh == before:
            return
        for key in before - fresh:
            readers = self._readers[key]
            readers.discard(reader)
            if not readers:
                del self._readers[key]
        for key in fresh - before:
            self._readers.setdefault(key, set()).add(reader)
        if fresh:
            self._reads[reader] = fresh
        else:
            del self._reads[reader]

    def of(self, keys: Iterable[Key]) -> set[K]:
        """Return all readers of any of `keys`."""
        return {reader for key in self._readers.keys() & keys for reader in self._readers[key]}
