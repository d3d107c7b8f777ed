"""Following a prefix for ever: a snapshot, then changes, through compaction and outages of the store.

Rule 1: a caller that applies `Full` and then every `Changes` in order has the contents of the store.
Rule 2: an outage withdraws nothing. Delivered state stays valid; afterwards only the difference is delivered.
Rule 3: a snapshot is read at the start and when the history is gone, never after a short outage.
Rule 4: a store restored from a backup counts as one that had an outage, however fast it returned.

A follower remembers keys without values: a key written after its revision has changed, and a known key that
is missing was removed. So a thousand followers cost little beside the data that their callers keep.
"""

import asyncio
import math
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import aclosing, suppress
from typing import TypeVar

import msgspec

from plait.model.messages import Message, remedy_of
from plait.runtime.retry import LAST_RETRY_S, Retry
from plait.store import keys
from plait.store.api import ABSENT, Change, Compacted, Revision, Snapshot, Store, StoreError

TOGETHER = 256
"""Prefixes that are read at once at the start; what is read at once is in memory at once."""
R = TypeVar("R")


class Full(msgspec.Struct, frozen=True):
    """Everything under the prefix at `revision`; delivered once, first."""

    revision: Revision
    items: Mapping[str, bytes]


class Changes(msgspec.Struct, frozen=True):
    """Changes up to and including `revision`: whole commits; after a gap, the whole difference."""

    revision: Revision
    changes: tuple[Change, ...]

    @property
    def items(self) -> dict[str, bytes | None]:
        """The last value of each changed key; None if it was removed."""
        return {change.key: change.value for change in self.changes}


class Unavailable(msgspec.Struct, frozen=True):
    """The store can't be reached; reported once for every outage. `reason` has the cause and the remedy."""

    reason: str
    remedy: str = ""

    @property
    def message(self) -> Message:
        return Message.ending_in(self.reason, self.remedy)


class Available(msgspec.Struct, frozen=True):
    """The store answers again; the missed changes follow."""


Followed = Full | Changes | Unavailable | Available
ReadSnapshots = Callable[[Sequence[str]], Coroutine[None, None, list[Snapshot]]]
"""`Store.snapshots`, or a function like it."""


class SharedSnapshots:
    """The first reading of several prefixes, for all that begin to follow them at once: see `follow`."""

    def __init__(self, read: ReadSnapshots, prefixes: Sequence[str]) -> None:
        self._reading = asyncio.create_task(self._read(read, list(dict.fromkeys(prefixes))))
        # All waiting callers may be cancelled before it fails: fetch the exception, or asyncio logs it.
        self._reading.add_done_callback(lambda task: task.cancelled() or task.exception())

    async def snapshot(self, prefix: str) -> Snapshot:
        """One of the prefixes, until it is taken. Raises StoreError."""
        return (await asyncio.shield(self._reading))[prefix]

    async def take(self, prefix: str) -> Snapshot:
        """As `snapshot`, for the last time: followers keep this object for as long as they run."""
        return (await asyncio.shield(self._reading)).pop(prefix)

    @staticmethod
    async def _read(read: ReadSnapshots, prefixes: Sequence[str]) -> dict[str, Snapshot]:
        return dict(zip(prefixes, await read(prefixes), strict=True))


def read_together(read: ReadSnapshots, prefixes: Iterable[str]) -> dict[str, SharedSnapshots]:
    """Read the prefixes together, in few requests; return for each the start of its follower."""
    ordered = list(prefixes)
    portions = (ordered[start : start + TOGETHER] for start in range(0, len(ordered), TOGETHER))
    return {
        prefix: first
        for portion in portions
        for first in (SharedSnapshots(read, portion),)
        for prefix in portion
    }


async def follow(
    store: Store, prefix: str, *, retry: Retry | None = None, first: SharedSnapshots | None = None
) -> AsyncGenerator[Followed, None]:
    """Yield everything under `prefix`, then every change. Ends when the store is closed.

    `first` has a snapshot to begin with, or an error as if it had been asked for here.

    Raises no `StoreError`: yields `Unavailable` instead, and tries again. Nothing is buffered for a slow
    consumer: changes that it missed for longer than the store's history come as one difference. Close it by
    `contextlib.aclosing`.
    """
    follower = _Follower(store, prefix, first)
    clock = asyncio.get_running_loop().time
    lost = False
    async for attempt in retry or Retry():
        watches_since = math.inf
        knew = follower.revision
        try:
            missed = await follower.catch_up()
            if follower.revision < knew and not lost:
                lost = True
                yield Unavailable(
                    "the store was restored from a backup: agents write the missing records again"
                )
            if lost:
                lost = False
                yield Available()
            if missed is not None:
                yield missed
                del missed
            watches_since = clock()
            async with aclosing(store.watch(prefix, follower.revision)) as batches:
                async for batch in batches:
                    attempt.succeeded()
                    yield follower.advance(batch.revision, batch.changes)
            return
        except Compacted:
            follower.forget_revision()
        except StoreError as error:
            if not lost:
                lost = True
                yield Unavailable(str(error), remedy_of(error))
        if clock() - watches_since > LAST_RETRY_S:
            attempt.succeeded()


async def follow_record(store: Store, prefix: str, key: str, take: Callable[[bytes | None], None]) -> None:
    """Pass the value of one key under `prefix` to `take`, and then each new one; None while it is absent."""
    async with aclosing(follow(store, prefix)) as events:
        async for event in events:
            if isinstance(event, Full):
                take(event.items.get(key))
            for change in event.changes if isinstance(event, Changes) else ():
                if change.key == key:
                    take(change.value)


def difference(known: set[str], snapshot: Snapshot, *, since: Revision) -> tuple[Change, ...]:
    """Return the changes from revision `since`, which had the keys `known`, to `snapshot`; removals first."""
    removed = [Change(key, None) for key in sorted(known - snapshot.items.keys())]
    written = [Change(key, item.value) for key, item in snapshot.items.items() if item.revision > since]
    return (*removed, *written)


class _Follower:
    """The follower of one prefix; it knows the keys there as of `revision`."""

    def __init__(self, store: Store, prefix: str, first: SharedSnapshots | None) -> None:
        self._store = store
        self._first = first
        self._prefix = prefix
        self._known: set[str] | None = None
        self._can_resume = False
        self.revision = ABSENT

    def forget_revision(self) -> None:
        self._can_resume = False

    async def catch_up(self) -> Full | Changes | None:
        """Make sure that a watch from `revision` misses nothing. Return the changes missed so far, if any."""
        if self._can_resume:
            # The answer shows that the store is back, before any change does. A store that was restored from
            # a backup has an earlier revision: a watch from a later one would be silent for a long time.
            probe = await self._store.get([self._prefix])
            if probe.revision >= self.revision:
                return None
        first, self._first = self._first, None
        return self._take(await (self._store.snapshot if first is None else first.take)(self._prefix))

    def advance(self, revision: Revision, changes: tuple[Change, ...]) -> Changes:
        assert self._known is not None
        for change in changes:
            if change.value is None:
                self._known.discard(change.key)
            else:
                self._known.add(change.key)
        self.revision = revision
        return Changes(revision, changes)

    def _take(self, snapshot: Snapshot) -> Full | Changes | None:
        known, since = self._known, self.revision
        self._known = set(snapshot.items)
        self.revision = snapshot.revision
        self._can_resume = True
        if known is None:
            return Full(snapshot.revision, {key: item.value for key, item in snapshot.items.items()})
        # Revisions of a restored store can't be compared with ours, so all its records count as written.
        comparable = since if snapshot.revision >= since else ABSENT
        changes = difference(known, snapshot, since=comparable)
        return Changes(snapshot.revision, changes) if changes else None


async def reread(store: Store, read: Callable[[], Awaitable[R]]) -> AsyncGenerator[R, None]:
    """Yield the result of `read`, now and after changes; never ends by itself.

    Changes during a read are seen by the next one, which comes after a rest as long as the read took: a large
    store that changes all the time is not read all the time.
    """
    clock = asyncio.get_running_loop().time
    while True:
        began = clock()
        revision = (await store.get([keys.ROOT])).revision
        seen = await read()
        took_s = clock() - began
        yield seen
        with suppress(Compacted):
            async with aclosing(store.watch(keys.ROOT, revision)) as batches:
                await anext(batches, None)
        await asyncio.sleep(took_s)
