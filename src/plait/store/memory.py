"""A store in one process: the fake that the contract suite verifies, for tests and simulations.

Time is the event loop's: in a loop with virtual time leases expire in virtual time.
"""

import asyncio
from collections.abc import AsyncGenerator, Sequence
from dataclasses import dataclass

from plait.store.api import (
    Batch,
    Committed,
    Compare,
    Conflict,
    Driver,
    LeaseId,
    LeaseLost,
    Revision,
    Snapshot,
    StoreError,
    Write,
)
from plait.store.contents import Contents
from plait.store.interest import Interest, Watch
from plait.store.limits import check_commit, check_get, check_ttl


@dataclass(slots=True)
class _Lease:
    ttl_s: float
    expires: float


class MemoryStore(Driver):
    """The store contract in memory; `history_commits` is how far back a watch can begin."""

    def __init__(self, *, history_commits: int = 10_000) -> None:
        self._leases: dict[LeaseId, _Lease] = {}
        self._last_lease = 0
        self._timer: asyncio.TimerHandle | None = None
        self._interest = Interest()
        self._contents = Contents(self._interest, history_commits=history_commits)
        self._closed = False

    async def snapshots(self, prefixes: Sequence[str]) -> list[Snapshot]:
        await self._turn()
        return [self._contents.snapshot(prefix) for prefix in prefixes]

    async def first(self, prefix: str, count: int) -> Snapshot:
        await self._turn()
        return self._contents.snapshot(prefix, count)

    async def get(self, keys: Sequence[str]) -> Snapshot:
        check_get(keys)
        await self._turn()
        return self._contents.get(keys)

    async def commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> Committed | Conflict:
        check_commit(compares, writes)
        await self._turn()
        return self._contents.commit(compares, writes)

    async def watch(self, prefix: str, after: Revision) -> AsyncGenerator[Batch, None]:
        self._check_open()
        watch = Watch(prefix, after)
        with self._interest.following(watch):
            while not self._closed:
                await watch.wait()
                if self._closed or (first := watch.begin_reading()) is None:
                    continue
                batch, more = self._contents.history(prefix, first)
                watch.end_reading(batch.revision, more=more)
                if batch.changes:
                    yield batch

    async def grant(self, ttl_s: float) -> LeaseId:
        check_ttl(ttl_s)
        await self._turn()
        self._last_lease += 1
        lease = LeaseId(self._last_lease)
        self._leases[lease] = _Lease(ttl_s, self._now() + ttl_s)
        self._contents.grant(lease)
        self._arm()
        return lease

    async def keep_alive(self, lease: LeaseId) -> None:
        await self._turn()
        if (held := self._leases.get(lease)) is None:
            raise LeaseLost(f"lease {lease} is gone: grant a new one and write its keys again")
        held.expires = self._now() + held.ttl_s

    async def revoke(self, lease: LeaseId) -> None:
        await self._turn()
        self._end_lease(lease)

    async def problems(self) -> tuple[str, ...]:
        return ()

    async def close(self) -> None:
        self._closed = True
        if self._timer is not None:
            self._timer.cancel()
        self._interest.wake_all()

    async def compact(self, revision: Revision) -> None:
        """Discard the history up to and including `revision`, as engines do from time to time."""
        await self._turn()
        self._contents.compact(revision)

    def _check_open(self) -> None:
        if self._closed:
            raise StoreError("the store is closed", "open it again")

    async def _turn(self) -> None:
        """Let other tasks run first, as any store behind a network does; then end the leases that are due."""
        self._check_open()
        await asyncio.sleep(0)
        self._check_open()
        self._expire()

    def _now(self) -> float:
        return asyncio.get_running_loop().time()

    def _end_lease(self, lease: LeaseId) -> None:
        self._contents.revoke(lease)
        self._leases.pop(lease, None)

    def _expire(self) -> None:
        now = self._now()
        for lease in [lease for lease, held in self._leases.items() if held.expires <= now]:
            self._end_lease(lease)

    def _arm(self) -> None:
        """Check the leases again when the first of them is due."""
        if self._timer is not None:
            self._timer.cancel()
        if self._leases:
            due = min(held.expires for held in self._leases.values())
            self._timer = asyncio.get_running_loop().call_at(due, self._on_timer)

    def _on_timer(self) -> None:
        self._expire()
        self._arm()
