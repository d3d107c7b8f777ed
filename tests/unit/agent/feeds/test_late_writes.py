"""A commit that the store carries out after the agent has given up on it."""

import asyncio
from collections.abc import Sequence

import pytest
from tests.support.stores import FaultyStore
from tests.unit.agent.scene import running

from plait.agent.feeds.known_store import KnownStore, LateWrites
from plait.model.entities import Endpoint
from plait.reach.api import ReachUnavailable
from plait.reach.watch import WatchReach
from plait.store import keys
from plait.store.api import (
    ABSENT,
    MAX_COMMIT_OPS,
    Committed,
    Compare,
    Conflict,
    KeyAt,
    Put,
    StoreUnavailable,
    Write,
)
from plait.store.memory import MemoryStore

ENDPOINT = Endpoint(network="n", port="p", mac="02:00:00:00:00:01", host="h1", ips=("10.0.0.2",))


class PausedOnce(FaultyStore):
    """While it `is_paused`, the next commit gets no answer, and is carried out by `wake`."""

    is_paused = False

    async def commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> Committed | Conflict:
        if not self.is_paused:
            return await super().commit(compares, writes)
        self.is_paused, self._held = False, (compares, writes)
        raise StoreUnavailable("deadline exceeded")

    async def wake(self) -> Committed | Conflict:
        return await super().commit(*self._held)


@pytest.mark.parametrize("is_wanted", [True, False])
async def test_a_late_commit_does_not_undo_the_next_one(is_wanted: bool) -> None:
    server, fenced = PausedOnce(MemoryStore()), asyncio.Event()
    store = KnownStore(server, "h1", boot="monday", needed_keys=list)
    plane = WatchReach(store, "h1")
    wanted, late = (plane.announce, plane.withdraw) if is_wanted else (plane.withdraw, plane.announce)
    async with asyncio.timeout(30), running(LateWrites(store, "h1", fenced.set).run()):
        await wanted(ENDPOINT)
        server.is_paused = True
        with pytest.raises(ReachUnavailable):
            await late(ENDPOINT)
        await wanted(ENDPOINT)
        await fenced.wait()
        assert isinstance(await server.wake(), Conflict)
        assert bool(await plane.own_records()) == is_wanted
        await late(ENDPOINT)
        assert bool(await plane.own_records()) != is_wanted


async def test_commits_go_on_when_the_epoch_expires_or_is_an_earlier_agents() -> None:
    server = MemoryStore()
    lease = await server.grant(60)
    await server.commit([], [Put(keys.epoch("h1"), b"", lease)])
    store = KnownStore(server, "h1", boot="monday", needed_keys=list)
    assert isinstance(await store.commit([], [Put(keys.network("a"), b"")]), Committed)
    await server.revoke(lease)
    assert isinstance(await store.commit([], [Put(keys.network("b"), b"")]), Committed)


async def test_a_controllers_largest_commit_fits() -> None:
    store = KnownStore(MemoryStore(), "h1", boot="", claim=KeyAt("claim", ABSENT), needed_keys=list)
    compares = [KeyAt(f"key{number}", ABSENT) for number in range(MAX_COMMIT_OPS)]
    assert isinstance(await store.commit(compares, [Put("key0", b"")]), Committed)
