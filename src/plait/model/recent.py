"""Caches whose sizes follow the things that live, and not the time."""

from collections import OrderedDict
from collections.abc import Callable, ItemsView
from functools import lru_cache
from typing import Generic, ParamSpec, TypeVar, cast

K = TypeVar("K")
V = TypeVar("V")
P = ParamSpec("P")

SPARE = 256
"""Entries beside those for the living things."""
_CLEARINGS: list[Callable[[], None]] = []


def memo(most: int) -> Callable[[Callable[P, V]], Callable[P, V]]:
    """Cache up to `most` results of a pure function, until `forget_memos`. A hit costs no call in Python."""

    def decorate(function: Callable[P, V]) -> Callable[P, V]:
        cached = lru_cache(most)(function)
        _CLEARINGS.append(cached.cache_clear)
        return cast("Callable[P, V]", cached)

    return decorate


def forget_memos() -> None:
    """Empty the caches of `memo`, which can't tell the results for living things from the others."""
    for clear in _CLEARINGS:
        clear()


class Recent(Generic[K, V]):
    """The latest entries, the oldest first. `living` returns the number of things that may need an entry.

    `limit` is `SPARE` more than the most things that have lived at once, because all of them may end at once.
    """

    def __init__(self, living: Callable[[], int] = lambda: 0) -> None:
        self.limit = SPARE
        self._living = living
        self._entries: OrderedDict[K, V] = OrderedDict()

    def __len__(self) -> int:
        return len(self._entries)

    def __contains__(self, key: K) -> bool:
        return key in self._entries

    def get(self, key: K) -> V | None:
        return self._entries.get(key)

    def items(self) -> ItemsView[K, V]:
        return self._entries.items()

    def pop(self, key: K) -> V | None:
        return self._entries.pop(key, None)

    def put(self, key: K, value: V) -> None:
        """Add or renew an entry, and drop the oldest one beyond the limit."""
        self._entries[key] = value
        self._entries.move_to_end(key)
        self.limit = max(self.limit, SPARE + self._living())
        if len(self._entries) > self.limit:
            self._entries.popitem(last=False)
