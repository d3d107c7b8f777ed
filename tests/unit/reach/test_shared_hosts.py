"""Several callers of one follower of hosts."""

import asyncio
from contextlib import aclosing
from functools import partial

from msgspec.structs import replace
from tests.support.stores import FaultyStore
from tests.unit.agent.scene import running
from tests.unit.reach.test_hosts import A, B, hosts, live, until

from plait.reach.hosts import HostDown, HostsKnown, HostUp, SharedHosts
from plait.store import keys
from plait.store.api import Delete
from plait.store.follow import Available, Unavailable
from plait.store.memory import MemoryStore


async def test_a_late_caller_gets_the_present_state_and_all_end_with_the_store() -> None:
    store = FaultyStore(MemoryStore())
    await live(store, A, B)
    shared = SharedHosts(partial(hosts, store, grace_s=0))
    async with asyncio.timeout(30), running(shared.run()), aclosing(shared()) as early:
        await until(early, lambda event: event == HostsKnown())
        await live(store, passing := replace(A, name="passing"))
        assert await anext(early) == HostUp(passing)
        for name in ("passing", "b"):
            await store.commit([], [Delete(keys.host(name))])
            assert await anext(early) == HostDown(name)
        store.lose()
        assert isinstance(outage := await anext(early), Unavailable)
        async with aclosing(shared()) as late:
            assert [await anext(late) for _ in range(4)] == [HostUp(A), HostDown("b"), HostsKnown(), outage]
            store.find()
            assert [await anext(early), await anext(late)] == [Available(), Available()]
            await live(store, B)
            assert [await anext(early), await anext(late)] == [HostUp(B), HostUp(B)]
            await store.close()
            assert [[event async for event in each] for each in (early, late, shared())] == [[], [], []]
