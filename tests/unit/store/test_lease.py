"""A lease is granted once, renewed only when that is due, and revoked at the end."""

import asyncio

import pytest

from plait.store.api import LeaseLost, Put
from plait.store.lease import LeaseKeeper
from plait.store.memory import MemoryStore


async def test_the_keys_of_a_lease_are_removed_at_the_end_of_its_block() -> None:
    store = MemoryStore()
    async with LeaseKeeper(store, 3600) as lease:
        await store.commit([], [Put("a", b"", lease.id)])
        assert "a" in (await store.get(["a"])).items
    assert not (await store.get(["a"])).items


async def test_a_lost_lease_is_held_until_it_is_forgotten() -> None:
    store = MemoryStore()
    lease = LeaseKeeper(store, 3600)
    first = await lease.ensure()
    await store.revoke(first)
    with pytest.raises(LeaseLost):
        await lease.renew()
    assert await lease.ensure() == first
    lease.forget()
    assert await lease.ensure() != first


async def test_a_lease_is_renewed_only_after_its_interval() -> None:
    store = MemoryStore()
    rare, frequent = LeaseKeeper(store, 3600), LeaseKeeper(store, 3600, renewals=3_600_000)
    for lease in (rare, frequent):
        await store.revoke(await lease.grant())
    with pytest.raises(LeaseLost):
        async with asyncio.timeout(30):
            await frequent.keep()
    with pytest.raises(LeaseLost):
        await frequent.renew_if_due()
    await rare.renew_if_due()
