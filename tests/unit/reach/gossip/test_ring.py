"""The keys of gossip: made once, kept for when the store is away, changed without a word lost."""

import asyncio
from collections.abc import Callable
from contextlib import aclosing
from pathlib import Path

import pytest
from tests.support.stores import FaultyStore

from plait.intent.cluster import gossip_keys
from plait.intent.cluster.gossip_keys import Held
from plait.intent.errors import NotFound
from plait.model.checks import Invalid
from plait.reach.gossip.key_ring import KeyRing, rings
from plait.store import keys
from plait.store.api import Put
from plait.store.memory import MemoryStore


async def first(store: MemoryStore | FaultyStore, path: Path | None) -> KeyRing:
    async with aclosing(rings(store, path)) as events:
        return await anext(events)


async def test_only_one_of_two_first_agents_makes_the_keys() -> None:
    store = MemoryStore()
    one, other = await asyncio.gather(first(store, None), first(store, None))
    assert one == other
    assert one == await gossip_keys.ring(store)


async def test_without_the_store_a_host_has_the_keys_that_it_had(tmp_path: Path) -> None:
    store = FaultyStore(MemoryStore())
    path = tmp_path / "state" / "gossip-keys"
    known = await first(store, path)
    assert path.stat().st_mode & 0o777 == 0o600
    store.lose()
    assert await first(store, path) == known


async def test_an_unreadable_ring_changes_nothing(tmp_path: Path) -> None:
    store = MemoryStore()
    async with aclosing(rings(store, tmp_path / "keys")) as events:
        known = await anext(events)
        for wrong in (b"{", b'{"schema":1,"keys":["00"]}'):
            await store.commit([], [Put(keys.GOSSIP_KEYS, wrong)])
        fresh = KeyRing(keys=("ab" * 32, *known.keys))
        await store.commit(
            [], [Put(keys.GOSSIP_KEYS, b'{"schema":1,"keys":["%s","%s"]}' % fresh_keys(fresh))]
        )
        assert await anext(events) == fresh


def fresh_keys(ring: KeyRing) -> tuple[bytes, ...]:
    return tuple(key.encode() for key in ring.keys)


def test_a_wrong_key_is_refused_and_not_shown() -> None:
    with pytest.raises(Invalid) as caught:
        KeyRing(keys=("5ecre7" * 10,))
    assert "5ecre7" not in str(caught.value)


async def test_keys_change_in_steps_that_every_two_hosts_understand() -> None:
    """Hosts take each step late, and one after the other."""
    store = MemoryStore()
    old = await first(store, None)
    hosts = dict.fromkeys(("h1", "h2", "h3"), old)

    async def until(what: str, holds: Callable[[Held], bool]) -> None:
        ring = await gossip_keys.ring(store)
        for name in hosts:
            hosts[name] = ring
            for one in hosts.values():
                assert all(one.keys[0] in other.keys for other in hosts.values()), what
        assert holds({name: each.ids for name, each in hosts.items()})

    new = await gossip_keys.rotate(store, until)
    assert new == await gossip_keys.ring(store)
    assert not set(new.keys) & set(old.keys)


async def test_there_are_no_keys_before_somebody_gossips() -> None:
    with pytest.raises(NotFound, match='reach = "gossip"'):
        await gossip_keys.ring(MemoryStore())
