"""Several commits as one: the same result as step by step, or nothing at all."""

import random
from functools import partial

import pytest

from plait.model.checks import Invalid
from plait.store.api import ABSENT, MAX_COMMIT_OPS, Committed, Delete, KeyAt, PrefixUnchanged, Put
from plait.store.memory import MemoryStore
from plait.store.reads import as_read
from plait.store.transaction import Abandoned, in_one_commit

KEYS = [f"{folder}/{name}" for folder in "ab" for name in "xyz"]
PREFIXES = ["a/", "b/", "a/x", ""]


async def filled(seed):
    store, chance = MemoryStore(), random.Random(seed)
    for key in chance.sample(KEYS, 3):
        await store.commit([], [Put(key, b"old")])
    return store


async def contents(store):
    return {key: item.value for key, item in (await store.snapshot("")).items.items()}


async def random_work(store, seed):
    """Read, and write with the compares of what was read. Return all that was seen."""
    chance, seen = random.Random(seed), []
    for turn in range(6):
        keys, prefix = chance.sample(KEYS, 2), chance.choice(PREFIXES)
        got, listed = await store.get(keys), await store.snapshot(prefix)
        seen += ({key: item.value for key, item in found.items.items()} for found in (got, listed))
        compares = [*(as_read(got.items, key) for key in keys), PrefixUnchanged(prefix, listed.revision)]
        writes = [chance.choice((Put(key, b"%d" % turn), Delete(key))) for key in chance.sample(KEYS, 2)]
        assert isinstance(await store.commit(compares, writes), Committed)
    return seen


@pytest.mark.parametrize("seed", range(40))
async def test_work_sees_and_leaves_the_same_as_step_by_step(seed):
    plain, store = await filled(seed), await filled(seed)
    before = (await store.get(KEYS)).revision
    assert await in_one_commit(store, lambda inside: random_work(inside, seed)) == await random_work(
        plain, seed
    )
    assert await contents(store) == await contents(plain)
    assert (await store.get(KEYS)).revision <= before + 1


async def reads_key(store):
    await store.get(["a/x"])


async def reads_prefix(store):
    await store.snapshot("a/")


async def claims_unread_key(store):
    await store.commit([KeyAt("a/x", ABSENT)], [])


async def compares_unread_prefix(store):
    await store.commit([PrefixUnchanged("a/", (await store.get(["b/z"])).revision)], [])


@pytest.mark.parametrize("step", [reads_key, reads_prefix, claims_unread_key, compares_unread_prefix])
async def test_nothing_is_written_if_another_client_writes_what_the_work_relied_on(step):
    store = MemoryStore()

    async def work(inside):
        await step(inside)
        await store.commit([], [Put("a/x", b"theirs")])
        await inside.commit([], [Put("b/x", b"ours")])

    with pytest.raises(Abandoned):
        await in_one_commit(store, work)
    assert await contents(store) == {"a/x": b"theirs"}


async def test_nothing_is_written_if_a_compared_key_of_a_snapshot_is_removed():
    store = MemoryStore()
    await store.commit([], [Put("a/x", b"")])

    async def work(inside):
        found = await inside.snapshot("a/")
        await store.commit([], [Delete("a/x")])
        await inside.commit([as_read(found.items, "a/x")], [Put("b/x", b"ours")])

    with pytest.raises(Abandoned):
        await in_one_commit(store, work)
    assert await contents(store) == {}


@pytest.mark.parametrize("compare", [lambda at: KeyAt("a/x", ABSENT), lambda at: PrefixUnchanged("a/", at)])
async def test_work_that_conflicts_with_its_own_write_is_abandoned(compare):
    async def work(inside):
        found = await inside.snapshot("a/")
        await inside.commit([], [Put("a/x", b"")])
        await inside.commit([compare(found.revision)], [Put("b/x", b"")])

    with pytest.raises(Abandoned):
        await in_one_commit(MemoryStore(), work)


async def test_work_that_is_refused_or_is_too_large_writes_nothing():
    store = MemoryStore()

    async def work(inside, count):
        for number in range(count):
            await inside.commit([], [Put(f"a/{number}", b"")])
        if count == 1:
            raise Invalid("refused")

    for count in (1, MAX_COMMIT_OPS + 1):
        with pytest.raises(Abandoned):
            await in_one_commit(store, partial(work, count=count))
    assert await contents(store) == {}
