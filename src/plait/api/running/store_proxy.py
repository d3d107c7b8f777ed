"""Proxies of the server's store, each for one operation."""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing
from typing import Any, TypeVar

from plait.store.api import Batch, Committed, Compare, Conflict, LeaseId, Revision, Snapshot, Store, Write

R = TypeVar("R")


class StoreProxy:
    """A store that passes each call on to another one, which stays open. Subclasses change some calls."""

    def __init__(self, store: Store) -> None:
        self._store = store

    async def _call(self, method: Callable[..., Awaitable[R]], *arguments: Any) -> R:
        return await method(*arguments)

    async def snapshot(self, prefix: str) -> Snapshot:
        return await self._call(self._store.snapshot, prefix)

    async def snapshots(self, prefixes: Sequence[str]) -> list[Snapshot]:
        return await self._call(self._store.snapshots, prefixes)

    async def first(self, prefix: str, count: int) -> Snapshot:
        return await self._call(self._store.first, prefix, count)

    async def get(self, keys: Sequence[str]) -> Snapshot:
        return await self._call(self._store.get, keys)

    async def commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> Committed | Conflict:
        return await self._call(self._store.commit, compares, writes)

    def watch(self, prefix: str, after: Revision) -> AsyncGenerator[Batch, None]:
        return self._store.watch(prefix, after)

    async def grant(self, ttl_s: float) -> LeaseId:
        return await self._call(self._store.grant, ttl_s)

    async def keep_alive(self, lease: LeaseId) -> None:
        await self._call(self._store.keep_alive, lease)

    async def revoke(self, lease: LeaseId) -> None:
        await self._call(self._store.revoke, lease)

    async def problems(self) -> tuple[str, ...]:
        return await self._call(self._store.problems)

    async def close(self) -> None:
        pass


class ThreadStoreProxy(StoreProxy):
    """A store for the event loop of another thread: each call runs in the loop that made the proxy."""

    def __init__(self, store: Store) -> None:
        super().__init__(store)
        self._loop = asyncio.get_running_loop()

    async def _call(self, method: Callable[..., Awaitable[R]], *arguments: Any) -> R:
        async def call() -> R:
            return await method(*arguments)

        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(call(), self._loop))

    async def watch(self, prefix: str, after: Revision) -> AsyncGenerator[Batch, None]:
        handed = asyncio.Queue[Batch | Exception | None](1)

        async def hand_over() -> None:
            try:
                async with aclosing(self._store.watch(prefix, after)) as batches:
                    async for batch in batches:
                        await handed.put(batch)
                await handed.put(None)
            except Exception as error:
                await handed.put(error)

        watching = asyncio.run_coroutine_threadsafe(hand_over(), self._loop)
        try:
            while (received := await self._call(handed.get)) is not None:
                if isinstance(received, Exception):
                    raise received
                yield received
        finally:
            watching.cancel()
