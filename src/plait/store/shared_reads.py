"""The reads of one answer, which share requests and records.

Each request costs a command half a millisecond of CPU, and may cross a slow link. So the parts of an answer
can each read what they need, and side by side, without a request for each object.
"""

import asyncio
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from itertools import takewhile

from plait.store.api import ABSENT, Item, Snapshot, Store
from plait.store.reads import portions


class SharedReads:
    """`store`, which is asked once for each key and prefix, and never for one inside a prefix that was read.

    Tasks that read at the same time share their requests, and their failures. The records may be of several
    revisions and never change, so this is not for transactions.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self._prefixes: dict[str, Snapshot] = {}
        self._keys: dict[str, Snapshot] = {}
        """Each with its item, if it exists."""
        self._lengths: set[int] = set()
        self._sorted: dict[str, list[str]] = {}
        self._wanted_prefixes: set[str] = set()
        self._wanted_keys: set[str] = set()
        self._reading: asyncio.Task[None] | None = None
        self._alone = asyncio.Lock()
        self.first, self.watch, self.commit = store.first, store.watch, store.commit
        self.grant, self.keep_alive, self.revoke = store.grant, store.keep_alive, store.revoke
        self.problems, self.close = store.problems, store.close

    async def snapshot(self, prefix: str) -> Snapshot:
        return (await self.snapshots([prefix]))[0]

    async def snapshots(self, prefixes: Sequence[str]) -> list[Snapshot]:
        while missing := [prefix for prefix in prefixes if self._around(prefix) is None]:
            self._wanted_prefixes.update(missing)
            await self._shared_request()
        return list(map(self._below, prefixes))

    async def get(self, keys: Sequence[str]) -> Snapshot:
        while None in (sources := list(map(self._source, keys))):
            self._wanted_keys.update(key for key, source in zip(keys, sources, strict=True) if source is None)
            await self._shared_request()
        revision, items = ABSENT, dict[str, Item]()
        for key, source in zip(keys, filter(None, sources), strict=True):
            revision = max(revision, source.revision)
            if key in source.items:
                items[key] = source.items[key]
        return Snapshot(revision, items)

    def _all_around(self, key: str) -> Iterator[str]:
        """Yield the prefixes of a key that were read."""
        return (
            key[:length] for length in self._lengths if length <= len(key) and key[:length] in self._prefixes
        )

    def _around(self, key: str) -> str | None:
        return key if key in self._prefixes else next(self._all_around(key), None)

    def _source(self, key: str) -> Snapshot | None:
        if key in self._keys:
            return self._keys[key]
        return None if (prefix := self._around(key)) is None else self._prefixes[prefix]

    def _below(self, prefix: str) -> Snapshot:
        wider = self._around(prefix)
        assert wider is not None
        whole = self._prefixes[wider]
        if wider == prefix:
            return whole
        if wider not in self._sorted:
            self._sorted[wider] = sorted(whole.items)
        keys = self._sorted[wider]
        later = map(keys.__getitem__, range(bisect_left(keys, prefix), len(keys)))
        inside = takewhile(lambda key: key.startswith(prefix), later)
        return Snapshot(whole.revision, {key: whole.items[key] for key in inside})

    async def _shared_request(self) -> None:
        if self._reading is None or self._reading.done():
            self._reading = asyncio.create_task(self._read())
        await self._reading

    async def _read(self) -> None:
        async with self._alone:
            prefixes, keys = self._wanted_prefixes, self._wanted_keys
            self._wanted_prefixes, self._wanted_keys = set(), set()
            # A manager that reads for a confined host takes no more at once.
            for widest in portions(_widest(prefix for prefix in prefixes if self._around(prefix) is None)):
                self._prefixes.update(zip(widest, await self._store.snapshots(widest), strict=True))
                self._lengths.update(map(len, widest))
            for portion in portions(sorted(key for key in keys if self._source(key) is None)):
                found = await self._store.get(portion)
                for key in portion:
                    own = {key: found.items[key]} if key in found.items else {}
                    self._keys[key] = Snapshot(found.revision, own)


def _widest(prefixes: Iterable[str]) -> list[str]:
    """Return the prefixes that are inside no other one."""
    widest: list[str] = []
    for prefix in sorted(prefixes):
        if not (widest and prefix.startswith(widest[-1])):
            widest.append(prefix)
    return widest
