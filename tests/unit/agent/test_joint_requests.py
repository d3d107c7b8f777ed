"""Requests that are sent together have the results that they would have one after the other."""

import asyncio
import random

import pytest

from plait.agent.replica.joint_requests import JointRequests
from plait.store.api import (
    ABSENT,
    Committed,
    KeyAt,
    PrefixUnchanged,
    Put,
    StoreDenied,
    StoreUnavailable,
)
from plait.store.memory import MemoryStore


class Counting(MemoryStore):
    commits = 0
    error = StoreDenied

    async def commit(self, compares, writes):
        self.commits += 1
        if any(write.key == "/bad" for write in writes):
            raise self.error("no")
        return await super().commit(compares, writes)


async def claim_all(store, names):
    joint = JointRequests(store)
    claims = (joint.commit([KeyAt(name, ABSENT)], [Put(name, b"%d" % at)]) for at, name in enumerate(names))
    return await asyncio.gather(*claims, return_exceptions=True)


async def test_independent_commits_are_joined_as_far_as_the_store_allows():
    outcomes = await claim_all(store := Counting(), [f"/{number:03}" for number in range(200)])
    assert ({type(each) for each in outcomes}, store.commits) == ({Committed}, 2)


@pytest.mark.parametrize("seed", range(20))
async def test_each_key_has_one_winner_and_each_reader_gets_its_own_keys(seed):
    names = [f"/{number}" for number in random.Random(seed).choices(range(9), k=12)]
    outcomes = await claim_all(store := Counting(), names)
    winners = [(names[at], b"%d" % at) for at, each in enumerate(outcomes) if isinstance(each, Committed)]
    assert sorted(name for name, _ in winners) == sorted(set(names))
    joint = JointRequests(store)
    found = await asyncio.gather(*(joint.get([name, "/none"]) for name, _ in winners))
    assert [(key, item.value) for each in found for key, item in each.items.items()] == winners
    listed = await asyncio.gather(*(joint.snapshots(["/none", name]) for name, _ in winners))
    assert [second for _, second in listed] == found


async def test_a_commit_sees_the_write_of_one_before_it():
    joint = JointRequests(store := Counting())
    unchanged = PrefixUnchanged("/a/", (await store.snapshot("/a/")).revision)
    both = joint.commit([], [Put("/a/1", b"")]), joint.commit([unchanged], [Put("/b", b"")])
    assert (await asyncio.gather(*both))[1].failed == (unchanged,)


async def test_a_refusal_concerns_one_caller_and_a_lost_answer_is_not_sent_again():
    assert [type(each) for each in await claim_all(Counting(), ["/bad", "/a"])] == [StoreDenied, Committed]
    (store := Counting()).error = StoreUnavailable
    outcomes = await claim_all(store, ["/bad", "/a"])
    assert ({type(each) for each in outcomes}, store.commits) == ({StoreUnavailable}, 1)


@pytest.mark.parametrize("turns", [1, 2], ids=["before it is sent", "under way"])
async def test_a_read_outlasts_the_cancelled_caller_that_it_has_joined(turns):
    class Slow(MemoryStore):
        async def get(self, keys):
            await asyncio.sleep(0.01)
            return await super().get(keys)

    joint = JointRequests(Slow())
    await joint.commit([], [Put("/b", b"")])
    first, second = (asyncio.create_task(joint.get([key])) for key in ("/a", "/b"))
    for _ in range(turns):
        await asyncio.sleep(0)
    first.cancel()
    assert list((await second).items) == ["/b"]
