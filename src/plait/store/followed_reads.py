"""The reads of an answer that is computed again and again: the store sends only its changes.

Rule 1: after `refresh`, no record is older than the store was at that call.
Rule 2: if the watch ends, or does not reach the store's revision in time, all records are read again. That
covers an outage, a compaction, a restore and a silent watch, but also another program's writes to the store.
Rule 3: only records that were read are kept, and not for ever.
"""

import asyncio
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import aclosing, suppress
from operator import itemgetter

from plait.store import keys
from plait.store.api import ABSENT, Item, Revision, Snapshot, Store, StoreDenied, StoreError
from plait.store.reads import COMPACTION_TURNS, read_item
from plait.store.shared_reads import SharedReads

PATIENCE_S = 1.0
"""How long the watch may take to deliver a commit that the store already has."""
SWEEP_REFRESHES = 100
"""Records that no answer has needed in as many are dropped. A problem that comes and goes keeps its own."""

_Change = tuple[bytes | None, Revision]
"""A key's last value, and a revision at which it had that value."""


class FollowedReads(SharedReads):
    """`SharedReads` that one watch keeps current, from the first `refresh` until `forget`."""

    def __init__(self, store: Store) -> None:
        super().__init__(store)
        self._watching: asyncio.Task[None] | None = None
        self._watched = ABSENT
        self._changes: dict[str, _Change] = {}
        self._progress = asyncio.Event()
        self._used: set[str | None] = set()
        self._refreshes = 0

    async def refresh(self) -> None:
        """Apply the changes up to now. Raises StoreError."""
        async with self._alone:
            watched = self._watched
            revision = (await self._store.get([keys.ROOT])).revision
            if revision < watched or not await self._reaches(revision):
                await self.forget()
                self._watched = revision
                self._watching = asyncio.create_task(self._watch(revision))
            self._apply()
            self._refreshes += 1
            if not self._refreshes % SWEEP_REFRESHES:
                self._keep_only(self._used)

    async def forget(self) -> None:
        """End the watch, and drop all records."""
        watching, self._watching, self._changes = self._watching, None, {}
        self._keep_only(set())
        if watching is not None:
            watching.cancel()
            await asyncio.wait([watching])
            if not watching.cancelled():
                watching.result()

    async def snapshots(self, prefixes: Sequence[str]) -> list[Snapshot]:
        await asyncio.sleep(0)  # A long answer must not block the event loop.
        snapshots = await super().snapshots(prefixes)
        self._used.update(map(self._around, prefixes))
        return snapshots

    async def get(self, keys: Sequence[str]) -> Snapshot:
        await asyncio.sleep(0)
        snapshot = await super().get(keys)
        self._used.update(key if key in self._keys else self._around(key) for key in keys)
        return snapshot

    async def _watch(self, revision: Revision) -> None:
        try:
            with suppress(StoreError):
                async with aclosing(self._store.watch(keys.ROOT, revision)) as batches:
                    async for batch in batches:
                        self._changes.update((one.key, (one.value, batch.revision)) for one in batch.changes)
                        self._watched = batch.revision
                        self._progress.set()
        finally:
            self._progress.set()

    async def _reaches(self, revision: Revision) -> bool:
        """Wait until all changes up to `revision` have arrived, and return whether they have."""
        with suppress(TimeoutError):
            async with asyncio.timeout(PATIENCE_S):
                while self._is_watching() and self._watched < revision:
                    self._progress.clear()
                    await self._progress.wait()
        if self._is_watching() and self._watched == revision - 1:
            with suppress(StoreDenied):  # No watch of Plait's keys gets this record.
                turns = await read_item(self._store, COMPACTION_TURNS)
                if turns is not None and turns.revision == revision:
                    self._watched = max(self._watched, revision)
        return self._is_watching() and self._watched >= revision

    def _is_watching(self) -> bool:
        return self._watching is not None and not self._watching.done()

    def _apply(self) -> None:
        changes, self._changes = self._changes, {}
        by_prefix = defaultdict[str, dict[str, _Change]](dict)
        for key, change in changes.items():
            if key in self._keys:
                self._keys[key] = _changed(self._keys[key], {key: change})
            for prefix in self._all_around(key):
                by_prefix[prefix][key] = change
        for prefix, own in by_prefix.items():
            self._prefixes[prefix] = _changed(self._prefixes[prefix], own)
            self._sorted.pop(prefix, None)

    def _keep_only(self, used: set[str | None]) -> None:
        self._prefixes = {prefix: found for prefix, found in self._prefixes.items() if prefix in used}
        self._keys = {key: found for key, found in self._keys.items() if key in used}
        self._sorted, self._used = {}, set()


def _changed(snapshot: Snapshot, changes: Mapping[str, _Change]) -> Snapshot:
    """Return a snapshot with the changes, in the order of its keys.

    No change is outdated, because the watch has reached a revision that is later than each snapshot.
    """
    items = dict(snapshot.items)
    for key, (value, revision) in changes.items():
        if value is None:
            items.pop(key, None)
        else:
            items[key] = Item(value, revision)
    if not items.keys() <= snapshot.items.keys():
        items = dict(sorted(items.items(), key=itemgetter(0)))
    return Snapshot(max(snapshot.revision, *(revision for _, revision in changes.values())), items)
