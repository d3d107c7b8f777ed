"""Reading and writing the connections that a project's files expect never to pass."""

from collections.abc import Mapping, Sequence
from itertools import chain

from plait.intent.commit.transactions import Failed, Plan, carry_out
from plait.model.codec import encode
from plait.model.security.expected_drops import MAX_EXPECTED, ExpectedDrop, ExpectedDrops
from plait.store import keys
from plait.store.api import Delete, Put, Reader, Store
from plait.store.reads import as_read, readable


async def read_expected(store: Reader, project: str) -> tuple[ExpectedDrop, ...]:
    items = (await store.get([keys.expected(project)])).items
    return next(readable(ExpectedDrops, items), ExpectedDrops()).drops


async def restate(
    store: Store, project: str, stated: Mapping[str, Sequence[ExpectedDrop]], *, is_whole: bool
) -> int:
    """Replace the drops of the `stated` sources, or else of all. Return the number that has no room."""
    key = keys.expected(project)

    async def plan(failed: Failed) -> Plan[int]:
        items = (await store.get([key])).items
        before = next(readable(ExpectedDrops, items), ExpectedDrops())
        sources = {*stated, *(drop.stated for drop in before.drops if is_whole)}
        drops = before.restated(sources, chain.from_iterable(stated.values())).drops
        after, excess = ExpectedDrops(drops=drops[:MAX_EXPECTED]), len(drops[MAX_EXPECTED:])
        if after == before:
            return Plan(excess, [], [])
        return Plan(excess, [as_read(items, key)], [Put(key, encode(after)) if drops else Delete(key)])

    return await carry_out(store, plan, "the expectations")
