"""Concurrent readers that share requests, because each request costs a command half a millisecond of CPU."""

import asyncio
from collections.abc import Sequence

from plait.store.api import Snapshot, Store


class SharedReads:
    """`store`, with one request for all prefixes that tasks ask for in the same turn of the event loop.

    It reads each prefix once. A failure of that request is raised to all of them.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self._prefixes: list[str] = []
        self._reading: asyncio.Task[list[Snapshot]] | None = None
        self.first, self.get, self.watch, self.commit = store.first, store.get, store.watch, store.commit
        self.grant, self.keep_alive, self.revoke = store.grant, store.keep_alive, store.revoke
        self.problems, self.close = store.problems, store.close

    async def snapshot(self, prefix: str) -> Snapshot:
        return (await self.snapshots([prefix]))[0]

    async def snapshots(self, prefixes: Sequence[str]) -> list[Snapshot]:
        first = len(self._prefixes)
        self._prefixes += prefixes
        self._reading = self._reading or asyncio.create_task(self._read())
        return (await self._reading)[first : first + len(prefixes)]

    async def _read(self) -> list[Snapshot]:
        prefixes, self._prefixes, self._reading = self._prefixes, [], None
        distinct = list(dict.fromkeys(prefixes))
        found = dict(zip(distinct, await self._store.snapshots(distinct), strict=True))
        return [found[prefix] for prefix in prefixes]
