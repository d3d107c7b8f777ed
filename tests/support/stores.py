"""A store that can fail and recover, and that counts its calls: around any driver."""

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing

from plait.store.api import (
    Batch,
    Committed,
    Compare,
    Conflict,
    LeaseId,
    Revision,
    Snapshot,
    Store,
    StoreUnavailable,
    Write,
)


class FaultyStore:
    """Passes everything on to `store` until `lose` is called, and again after `find`.

    `asked` counts calls by name and key or prefix, `delivered` the changes that watches returned by prefix.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self._lost = asyncio.Event()
        self.asked: Counter[tuple[str, str]] = Counter()
        self.delivered: Counter[str] = Counter()

    def lose(self) -> None:
        """From now on every call fails, and running watches end as if the server had gone."""
        self._lost.set()

    def find(self) -> None:
        self._lost.clear()

    def count(self, call: str) -> int:
        """Return the number of calls of `call`, for all keys."""
        return sum(number for (name, _), number in self.asked.items() if name == call)

    async def snapshot(self, prefix: str) -> Snapshot:
        self._ask("snapshot", prefix)
        return await self._store.snapshot(prefix)

    async def snapshots(self, prefixes: Sequence[str]) -> list[Snapshot]:
        self._ask("snapshots")
        self._ask("snapshot", *prefixes)
        return await self._store.snapshots(prefixes)

    async def first(self, prefix: str, count: int) -> Snapshot:
        self._ask("first", prefix)
        return await self._store.first(prefix, count)

    async def get(self, keys: Sequence[str]) -> Snapshot:
        self._ask("get", *keys)
        return await self._store.get(keys)

    async def commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> Committed | Conflict:
        self._ask("commit", *(write.key for write in writes))
        return await self._store.commit(compares, writes)

    async def watch(self, prefix: str, after: Revision) -> AsyncGenerator[Batch, None]:
        self._ask("watch", prefix)
        async with aclosing(self._store.watch(prefix, after)) as batches:
            while (batch := await self._unless_lost(batches)) is not None:
                self.delivered[prefix] += len(batch.changes)
                yield batch

    async def grant(self, ttl_s: float) -> LeaseId:
        self._ask("grant")
        return await self._store.grant(ttl_s)

    async def keep_alive(self, lease: LeaseId) -> None:
        self._ask("keep_alive")
        await self._store.keep_alive(lease)

    async def revoke(self, lease: LeaseId) -> None:
        self._ask("revoke")
        await self._store.revoke(lease)

    async def problems(self) -> tuple[str, ...]:
        self._ask("problems")
        return await self._store.problems()

    async def close(self) -> None:
        await self._store.close()

    def _ask(self, call: str, *keys: str) -> None:
        self._check()
        for key in keys or ("",):
            self.asked[call, key] += 1

    def _check(self) -> None:
        if self._lost.is_set():
            raise StoreUnavailable("the store was lost on purpose: find it again")

    async def _unless_lost(self, batches: AsyncGenerator[Batch, None]) -> Batch | None:
        """The next batch; None at the end of the watch."""
        batch = asyncio.ensure_future(anext(batches, None))
        lost = asyncio.ensure_future(self._lost.wait())
        try:
            await asyncio.wait((batch, lost), return_when=asyncio.FIRST_COMPLETED)
            if not batch.done():
                self._check()
            return await batch
        finally:
            for task in (batch, lost):
                task.cancel()
            await asyncio.gather(batch, lost, return_exceptions=True)
