"""Work of several commits as one optimistic transaction, which reads each key once and commits once.

    work --reads--> the store, or an earlier answer, with the work's own writes laid over it
         --commits--> a buffer --the work has ended--> one commit, which compares all that was read

Rule 1: nothing is written unless the whole work is. If anything is in doubt, the transaction is abandoned,
and its caller does the work step by step.
Rule 2: the work must not wait for another client, because it would read the same answer for ever.

A prefix's compare notices new and changed keys, but no removed ones. Work that needs a key to stay compares
that key, as it has to outside of a transaction.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from typing import TypeVar

from plait.model.messages import PlaitError
from plait.store.api import (
    ABSENT,
    MAX_COMMIT_BYTES,
    MAX_COMMIT_OPS,
    Batch,
    Committed,
    Compare,
    Conflict,
    Item,
    KeyAt,
    LeaseId,
    PrefixUnchanged,
    Put,
    Revision,
    Snapshot,
    Store,
    StoreDenied,
    StoreError,
    Write,
)

R = TypeVar("R")
_FIRST_OWN = 1 << 62
"""The revisions of buffered commits begin above those of every store."""


class Abandoned(Exception):
    """The transaction has written nothing, and its work has to be done without one."""


async def in_one_commit(store: Store, work: Callable[[Store], Awaitable[R]]) -> R:
    """Return the result of `work`, once `store` has its writes. Raises Abandoned, StoreError."""
    transaction = _Transaction(store)
    try:
        result = await work(transaction)
    except StoreError:
        raise
    except PlaitError as error:
        raise Abandoned from error  # The reason may be an answer that is outdated by now.
    await transaction.finish()
    return result


class _Transaction(Store):
    def __init__(self, store: Store) -> None:
        self._store = store
        self._keys: dict[str, Item | None] = {}
        self._prefixes: dict[str, Snapshot] = {}
        self._unread: dict[Compare, None] = {}
        """The work's compares of keys and prefixes that it has not read."""
        self._written: dict[str, tuple[Write, Revision]] = {}
        self._revision = Revision(_FIRST_OWN)
        self._began: Revision | None = None
        self._reading = asyncio.Lock()

    async def get(self, keys: Sequence[str]) -> Snapshot:
        async with self._reading:
            if unknown := [key for key in keys if not self._knows(key)]:
                found = self._noted(await self._store.get(unknown))
                self._keys |= {key: found.items.get(key) for key in unknown}
        return Snapshot(self._revision, {key: item for key in keys if (item := self._item(key))})

    async def snapshots(self, prefixes: Sequence[str]) -> list[Snapshot]:
        async with self._reading:
            if unknown := [prefix for prefix in prefixes if self._covering(prefix) is None]:
                self._prefixes |= zip(
                    unknown, map(self._noted, await self._store.snapshots(unknown)), strict=True
                )
        return [self._below(prefix) for prefix in prefixes]

    async def first(self, prefix: str, count: int) -> Snapshot:
        raise Abandoned

    async def commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> Committed | Conflict:
        if not all(map(self._may_hold, compares)):
            raise Abandoned
        self._revision = Revision(self._revision + 1)
        self._written |= {write.key: (write, self._revision) for write in writes}
        return Committed(self._revision)

    async def finish(self) -> None:
        """Commit the buffer, if all that was read is unchanged. Raises Abandoned, StoreError."""
        writes = [write for write, _ in self._written.values()]
        compares: list[Compare] = [*self._unread]
        compares += (KeyAt(key, item.revision if item else ABSENT) for key, item in self._keys.items())
        compares += (PrefixUnchanged(prefix, found.revision) for prefix, found in self._prefixes.items())
        size_bytes = sum(
            len(write.key) + (len(write.value) if isinstance(write, Put) else 0) for write in writes
        )
        if max(len(compares), len(writes)) > MAX_COMMIT_OPS or size_bytes > MAX_COMMIT_BYTES // 2:
            raise Abandoned
        try:
            if isinstance(await self._store.commit(compares, writes), Conflict):
                raise Abandoned
        except StoreDenied:
            raise Abandoned from None  # A single step may know what to leave out.

    def _may_hold(self, compare: Compare) -> bool:
        """Return whether a compare holds as far as is known here, and keep the rest for the store."""
        if isinstance(compare, PrefixUnchanged):
            if self._covering(compare.prefix) is None or compare.revision < _FIRST_OWN:
                since = min(compare.revision, ABSENT if self._began is None else self._began)
                self._unread[PrefixUnchanged(compare.prefix, since)] = None
            own = (
                at
                for key, (write, at) in self._written.items()
                if key.startswith(compare.prefix) and isinstance(write, Put)
            )
            return max(own, default=ABSENT) <= compare.revision
        if not self._knows(compare.key):
            self._unread[compare] = None
            return compare.revision < _FIRST_OWN
        item = self._item(compare.key)
        if compare.key not in self._written:
            self._keys[compare.key] = item
        at = item.revision if item else ABSENT
        return at == compare.revision if isinstance(compare, KeyAt) else at >= compare.revision

    def _noted(self, found: Snapshot) -> Snapshot:
        self._began = found.revision if self._began is None else self._began
        return found

    def _covering(self, key: str) -> Snapshot | None:
        """Return the first snapshot that has all keys which begin like this."""
        return next((found for prefix, found in self._prefixes.items() if key.startswith(prefix)), None)

    def _knows(self, key: str) -> bool:
        return key in self._written or key in self._keys or self._covering(key) is not None

    def _item(self, key: str) -> Item | None:
        if key in self._written:
            write, revision = self._written[key]
            return Item(write.value, revision) if isinstance(write, Put) else None
        if key in self._keys:
            return self._keys[key]
        found = self._covering(key)
        return None if found is None else found.items.get(key)

    def _below(self, prefix: str) -> Snapshot:
        found = self._covering(prefix)
        assert found is not None
        keys = sorted(key for key in {*found.items, *self._keys, *self._written} if key.startswith(prefix))
        return Snapshot(self._revision, {key: item for key in keys if (item := self._item(key))})

    def watch(self, prefix: str, after: Revision) -> AsyncGenerator[Batch, None]:
        raise Abandoned

    async def grant(self, ttl_s: float) -> LeaseId:
        raise Abandoned

    async def keep_alive(self, lease: LeaseId) -> None:
        raise Abandoned

    async def revoke(self, lease: LeaseId) -> None:
        raise Abandoned

    async def problems(self) -> tuple[str, ...]:
        return await self._store.problems()

    async def close(self) -> None:
        """Leave the store open: it is the caller's."""
