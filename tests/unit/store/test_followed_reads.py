"""Reads that are shared and followed return what the store has, and ask it for little."""

import asyncio
import random
from contextlib import aclosing

import pytest
from tests.histories.test_stores import rush
from tests.support.stores import FaultyStore

from plait.store import keys
from plait.store.api import Delete, Put, StoreUnavailable
from plait.store.followed_reads import SWEEP_REFRESHES, FollowedReads
from plait.store.memory import MemoryStore
from plait.store.reads import COMPACTION_TURNS
from plait.store.shared_reads import SharedReads

A, B = keys.ROOT + "a/", keys.ROOT + "b/"
KEYS = [f"{top}{folder}/{number}" for top in (A, B) for folder in "xy" for number in range(3)]
PREFIXES = [A, B, A + "x/", A + "y/", B + "x/", B + "z/"]


class Lagging(FaultyStore):
    """Its watches deliver nothing while `flowing` is clear."""

    def __init__(self) -> None:
        self.data, self.flowing = MemoryStore(), asyncio.Event()
        super().__init__(self.data)
        self.flowing.set()

    async def watch(self, prefix, after):
        async with aclosing(super().watch(prefix, after)) as batches:
            async for batch in batches:
                await self.flowing.wait()
                yield batch

    async def put(self, *keys: str, value: bytes = b"1") -> None:
        await self.data.commit([], [Put(key, value) for key in keys])


def values(snapshot) -> list[tuple[str, bytes]]:
    return [(key, item.value) for key, item in snapshot.items.items()]


async def test_tasks_share_requests_and_read_nothing_twice() -> None:
    store = Lagging()
    await store.put(*KEYS)
    shared = SharedReads(store)
    await asyncio.gather(shared.snapshot(A + "x/"), shared.snapshot(A), *(shared.get([key]) for key in KEYS))
    assert values(await shared.snapshot(A + "y/")) == values(await store.data.snapshot(A + "y/"))
    assert values(await shared.get([*KEYS, A + "absent"])) == values(await store.data.get(KEYS))
    assert store.asked == {("snapshots", ""): 1, ("snapshot", A): 1} | {("get", key): 1 for key in KEYS[6:]}


async def test_a_failed_read_is_raised_to_all_tasks_and_is_not_kept() -> None:
    store = Lagging()
    await store.put(*KEYS)
    shared = SharedReads(store)
    store.lose()
    errors = await asyncio.gather(shared.snapshot(A), shared.get(KEYS), return_exceptions=True)
    assert [type(error) for error in errors] == [StoreUnavailable] * 2
    store.find()
    assert len((await shared.get(KEYS)).items) == len(KEYS)


@pytest.mark.parametrize("seed", range(3))
def test_a_refresh_has_the_records_of_the_store_whatever_happens_to_the_watch(seed: int) -> None:
    async def run() -> None:
        store, chance = Lagging(), random.Random(seed)
        followed = FollowedReads(store)

        async def write() -> None:
            for key in chance.sample(KEYS, 3):
                await store.data.commit([], [chance.choice([Put(key, chance.randbytes(4)), Delete(key)])])

        for _ in range(60):
            fault = chance.choice(["outage", "compaction", "silence", "delay", *[""] * 6])
            if fault == "outage":
                store.lose()
            elif fault:
                store.flowing.clear()
            await write()
            if fault == "compaction":
                await store.data.compact((await store.data.get([A])).revision)
            store.find()
            if fault != "silence":
                asyncio.get_running_loop().call_later(0.1, store.flowing.set)
            await followed.refresh()
            store.flowing.set()
            for prefix in chance.sample(PREFIXES, 2):
                assert values(await followed.snapshot(prefix)) == values(await store.data.snapshot(prefix))
            wanted = chance.sample(KEYS, 3)
            assert values(await followed.get(wanted)) == values(await store.data.get(wanted))
            # These are newer than the changes that the watch has delivered.
            await write()
            await followed.snapshot(chance.choice(PREFIXES))
            await asyncio.sleep(1)
        await followed.forget()

    rush(run())


@pytest.mark.parametrize(("key", "reads"), [(KEYS[0], 1), (COMPACTION_TURNS, 1), ("of/another/program", 2)])
def test_only_a_write_that_may_be_a_missed_change_causes_a_new_read(key: str, reads: int) -> None:
    async def run() -> None:
        store = Lagging()
        followed = FollowedReads(store)
        for written in (KEYS[1], key, KEYS[2]):
            await store.put(written)
            await followed.refresh()
            await followed.snapshot(A)
        assert store.asked["snapshot", A] == reads
        await followed.forget()

    rush(run())


async def test_a_store_that_has_gone_back_is_read_again() -> None:
    store = Lagging()
    await store.put(KEYS[0])
    followed = FollowedReads(store)
    await followed.refresh()
    assert (await followed.snapshot(A)).items
    store._store = MemoryStore()
    await followed.refresh()
    assert not (await followed.snapshot(A)).items
    await followed.forget()


async def test_records_that_no_answer_needs_any_more_are_dropped() -> None:
    store = Lagging()
    followed = FollowedReads(store)

    async def read_all() -> None:
        await followed.snapshots([A + "x/", A + "y/"])
        await followed.get(KEYS[-2:])

    await followed.refresh()
    await read_all()
    for _ in range(2 * SWEEP_REFRESHES):
        await followed.refresh()
        await followed.snapshot(A + "x/")
        await followed.get(KEYS[-1:])
    await read_all()
    assert [store.asked["snapshot", A + folder] for folder in ("x/", "y/")] == [1, 2]
    assert [store.asked["get", key] for key in KEYS[-2:]] == [2, 1]
    await followed.forget()
