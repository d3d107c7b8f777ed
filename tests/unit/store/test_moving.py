"""Dumps, and moves that meet writers and interruptions."""

import asyncio
import itertools
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from plait.intent.egress import enable_host_uplink
from plait.model.codec import encode
from plait.store import keys
from plait.store.api import Delete, Put, StoreError, StoreUnavailable
from plait.store.contract.engine import put
from plait.store.frozen import UnlessFrozen
from plait.store.identity import HeldHost
from plait.store.memory import MemoryStore
from plait.store.moving import dump_file
from plait.store.moving.transfer import copy, dump, load


async def cluster():
    store = MemoryStore()
    for number in range(130):
        await put(store, keys.network(str(number)), bytes(600_000 if number < 2 else 1))
    for key in (keys.inventory("h1"), keys.host("h1"), keys.health("h1"), keys.written("h1")):
        await put(store, key)
    return store


def move(source, target):
    return copy(source, target, name="there", grace_s=60)


async def is_open(store):
    return not await UnlessFrozen(store).problems()


async def test_each_acknowledged_write_arrives_and_later_ones_are_refused():
    source, target = await cluster(), MemoryStore()
    moving = asyncio.ensure_future(move(source, target))
    acknowledged = []
    with suppress(StoreUnavailable):
        for number in range(100):
            writes = [Put(keys.network(f"new{number}"), b""), Delete(keys.network(str(number)))]
            await UnlessFrozen(source).commit([], writes)
            acknowledged.append(writes[0].key)
    await moving
    assert 3 < len(acknowledged) < 100
    arrived = (await dump(target)).records
    assert arrived == (await dump(source)).records
    assert arrived.keys() >= set(acknowledged)
    live = await target.get([keys.host("h1"), keys.health("h1"), keys.written("h1")])
    assert list(live.items) == [keys.host("h1")]


@pytest.mark.ci
async def test_a_move_goes_on_after_an_interruption_at_any_point():
    for turns in itertools.count():
        source, target = await cluster(), MemoryStore()
        moving = asyncio.ensure_future(move(source, target))
        for _ in range(turns):
            await asyncio.sleep(0)
        if not moving.cancel():
            break
        assert not (await target.snapshot("")).items or not await is_open(target)
        assert (await move(source, target)).hosts == ["h1"]
        assert (await dump(target)).records == (await dump(source)).records
        assert (await is_open(source), await is_open(target)) == (False, True)
    assert turns > 10


async def test_a_writer_that_ignores_the_seal_stops_the_move():
    source, target = await cluster(), MemoryStore()
    moving = asyncio.ensure_future(move(source, target))
    for number in range(100):
        await put(source, keys.network(f"new{number}"))
    with pytest.raises(StoreError, match=r"older versions.*plait store reopen"):
        await moving
    with pytest.raises(StoreError, match="not filled yet"):
        await dump(target)


async def test_only_one_of_two_moves_to_different_targets_succeeds():
    source, targets = await cluster(), {"a": MemoryStore(), "b": MemoryStore()}
    moves = (copy(source, target, name=name, grace_s=60) for name, target in targets.items())
    await asyncio.gather(*moves, return_exceptions=True)
    assert sorted([await is_open(target) for target in targets.values()]) == [False, True]


async def test_a_backup_replaces_the_host_uplink_of_a_new_cluster():
    backup, target = await dump(await cluster()), MemoryStore()
    await enable_host_uplink(target)
    await load(target, backup)
    assert (await dump(target)).records == backup.records


async def test_a_backup_is_refused_by_a_cluster_with_a_network_beside_the_host_uplink():
    target = MemoryStore()
    await enable_host_uplink(target)
    await put(target, keys.network("web"))
    with pytest.raises(StoreError, match="name an empty database"):
        await load(target, await dump(await cluster()))


async def test_neither_a_held_host_nor_a_loaded_backup_is_accepted_unasked():
    source, copied, loaded = await cluster(), MemoryStore(), MemoryStore()
    await load(loaded, await dump(source))
    await put(source, keys.held("h1"), encode(HeldHost(host="h1", reason="it is another store")))
    await move(source, copied)
    for store in (copied, loaded):
        assert not (await store.get([keys.accepted("h1")])).items


async def test_a_target_made_by_cluster_init_keeps_its_members_and_keys():
    source, target = await cluster(), MemoryStore()
    own = [keys.SETTINGS, keys.admitted("m"), keys.inventory("m"), keys.mesh_host("m"), keys.GOSSIP_KEYS]
    await put(source, keys.GOSSIP_KEYS)
    await target.commit([], [Put(key, b"own") for key in own])
    await move(source, target)
    assert [item.value for item in (await target.get(own)).items.values()] == [b"own"] * len(own)
    with pytest.raises(StoreError, match="run by 'plait cluster'"):
        await move(target, MemoryStore())


names = st.text(st.characters(codec="utf-8", min_codepoint=1)).map(keys.network)


@given(st.dictionaries(names, st.binary()), st.data())
def test_a_dump_is_read_back_whole_or_refused(records, data):
    backup = dump_file.Dump(None, records)
    file = dump_file.encode(backup)
    assert dump_file.decode(file, "f") == dump_file.decode(file.replace(b"\n", b"\r\n"), "f") == backup
    at = data.draw(st.integers(0, len(file)))
    for damaged in (file[:at], file[:at] + data.draw(st.binary(max_size=2)) + file[at + 1 :]):
        with suppress(StoreError):
            assert dump_file.decode(damaged, "f") == backup
