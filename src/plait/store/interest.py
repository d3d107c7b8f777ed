"""Watches by prefix: a changed key wakes the watches that follow it.

Rule 1: a change wakes the watches it concerns and no other; a thousand watches elsewhere cost it nothing.
Rule 2: a woken watch gets no data, only the revision from which it has to read. So a slow watch holds two
numbers, however much changes meanwhile, and catches up from the history at its own pace.
"""

import asyncio
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import NamedTuple

from plait.store.api import Batch, Revision, StoreError


class History(NamedTuple):
    """One read of a watch: the changes up to `batch.revision`, maybe none. `more`: the history goes on."""

    batch: Batch
    more: bool


class Watch:
    """One reader of one prefix: its revision, and the first unread one."""

    __slots__ = ("_touched_from", "_touched_to", "_woken", "after", "failure", "prefix")

    def __init__(self, prefix: str, after: Revision) -> None:
        self.prefix = prefix
        self.after = after
        self.failure: StoreError | None = None
        self._touched_from: int | None = after + 1
        self._touched_to: int = after
        self._woken = asyncio.Event()
        self._woken.set()

    def touch(self, revision: int) -> None:
        """Record a change under the prefix at `revision`."""
        if revision <= self.after:
            return
        if self._touched_from is None:
            self._touched_from = revision
        self._touched_to = max(self._touched_to, revision)
        self._woken.set()

    def wake(self) -> None:
        """Wake the reader without a change: the store closes or fails."""
        self._woken.set()

    async def wait(self) -> None:
        """Waits until the watch was touched or woken since the last call."""
        await self._woken.wait()
        self._woken.clear()

    def begin_reading(self) -> Revision | None:
        """The first revision that has to be read; None if there is none."""
        first, self._touched_from = self._touched_from, None
        return None if first is None else Revision(max(first, self.after + 1))

    def end_reading(self, up_to: Revision, *, more: bool) -> None:
        """Everything up to and including `up_to` is read; with `more`, further changes follow at once.

        Changes after `up_to` that arrived during the reading stay to be read.
        """
        self.after = max(self.after, up_to)
        if more or self._touched_to > self.after:
            self._touched_from = self.after + 1
            self._woken.set()
        else:
            self._touched_from = None


class Interest:
    """The watches of one store, found by the prefixes that they follow."""

    def __init__(self) -> None:
        self._by_prefix: dict[str, set[Watch]] = {}
        self._lengths: Counter[int] = Counter()

    def __len__(self) -> int:
        return sum(map(len, self._by_prefix.values()))

    @contextmanager
    def following(self, watch: Watch) -> Iterator[None]:
        """`watch` is woken by changes inside the block."""
        self._by_prefix.setdefault(watch.prefix, set()).add(watch)
        self._lengths[len(watch.prefix)] += 1
        try:
            yield
        finally:
            watches = self._by_prefix[watch.prefix]
            watches.discard(watch)
            if not watches:
                del self._by_prefix[watch.prefix]
            self._lengths[len(watch.prefix)] -= 1
            if not self._lengths[len(watch.prefix)]:
                del self._lengths[len(watch.prefix)]

    def touch(self, revision: int, keys: Iterable[str]) -> None:
        """`keys` changed at `revision`: mark and wake those that watch them.

        Costs one lookup for every key and distinct length of a watched prefix, not for every watch.
        """
        for key in keys:
            for length in self._lengths:
                for watch in self._by_prefix.get(key[:length], ()):
                    watch.touch(revision)

    def touch_all(self, revision: int) -> None:
        """Make every watch read, because the changes since `revision` are unknown."""
        for watches in self._by_prefix.values():
            for watch in watches:
                watch.touch(revision)

    def fail_all(self, error: StoreError) -> None:
        """End all present watches with `error`, because they can receive no more changes."""
        for watches in self._by_prefix.values():
            for watch in watches:
                watch.failure = type(error)(*error.args)
                watch.wake()

    def wake_all(self) -> None:
        """Make every watch read again."""
        for watches in self._by_prefix.values():
            for watch in watches:
                watch.wake()
