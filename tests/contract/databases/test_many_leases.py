"""Ordered lists with so many leases that they are renewed by pulses."""

import asyncio
import json
import subprocess
import time
from contextlib import asynccontextmanager
from importlib import import_module

import nats
import pytest

from plait.store.api import LeaseLost, Put, StoreUnavailable, split_notices
from plait.store.nats.driver import NatsLog
from plait.store.open import open_store
from plait.store.ordered.pulses import FEW_LEASES
from plait.store.ovsdb.driver import SCHEMA, OvsdbLog
from plait.store.url import parse
from plait.store.zookeeper.driver import ZookeeperLog

from .workload import until

LOGS = {
    "ovsdb": OvsdbLog,
    "zookeeper": ZookeeperLog,
    "nats": lambda *place: NatsLog(*place, replicas=1),
    "rethinkdb": lambda *place: import_module("plait_rethinkdb.driver").RethinkLog(*place),
    "ramcloud": lambda *place: import_module("plait_ramcloud.driver").RamcloudLog(*place),
}


@asynccontextmanager
async def log_of(database):
    url = parse(database.url, port=0)
    log = LOGS[database.kind](url, url.addresses[0])
    try:
        await log.open()
        yield log
    finally:
        await log.close()


async def many_leases(store):
    """Return leases whose next renewals are pulses."""
    leases = [await store.grant(600) for _ in range(FEW_LEASES + 1)]
    for lease in leases:
        await store.keep_alive(lease)
    return leases


async def entries_for_renewals(database, store):
    lease, *_ = await many_leases(store)
    async with log_of(database) as log:
        before = await log.last()
        for _ in range(5):
            await store.keep_alive(lease)
        return await log.last() - before


@pytest.mark.databases(*LOGS, quick=True)
async def test_renewals_of_many_leases_add_nothing_to_the_list(database, store):
    assert await entries_for_renewals(database, store) == 0


@pytest.mark.databases(*LOGS, quick=True)
async def test_a_revoked_lease_is_lost_to_its_holder_and_leaves_no_pulse(database, engine, store):
    lease, *_ = await many_leases(store)
    await store.keep_alive(lease)
    async with log_of(database) as log:
        assert await log.read_pulse(lease)
        await engine.open().revoke(lease)
        with pytest.raises(LeaseLost):
            await store.keep_alive(lease)
        assert not await log.read_pulse(lease)


@pytest.mark.databases(*LOGS, quick=True)
async def test_a_pulse_shows_that_an_agent_runs(store, monkeypatch):
    with monkeypatch.context() as long_ago:
        long_ago.setattr(time, "time", lambda: 0.0)
        *_, lease = await many_leases(store)
    assert "no agent renews" in " ".join(await store.problems())
    await store.keep_alive(lease)
    problems, _ = split_notices(await store.problems())
    assert problems == ()


@pytest.mark.databases(*LOGS)
async def test_only_the_keys_of_dead_holders_go(engine, store):
    hosts = {f"host/{number}": engine.open() for number in range(2 * FEW_LEASES)}
    for host in hosts.values():  # Connect first, or the first lease runs while the other hosts log in.
        await host.get(["a"])
    leases = dict(zip(hosts, await asyncio.gather(*(host.grant(10) for host in hosts.values())), strict=True))
    await store.commit([], [Put(key, b"", lease) for key, lease in leases.items()])

    async def living_after_renewals():
        await asyncio.gather(*(host.keep_alive(leases[key]) for key, host in hosts.items()))
        return (await store.snapshot("host/")).items.keys()

    async def are_the_dead_gone():
        return await living_after_renewals() == hosts.keys()

    for _ in range(2):
        assert await living_after_renewals() == hosts.keys()
    for key in list(hosts)[::3]:
        await hosts.pop(key).close()
    await until(are_the_dead_gone)


@pytest.mark.databases(*LOGS)
async def test_pulses_outlive_each_member_of_a_cluster(deploy, opened):
    database = deploy(size=3)
    store = opened(open_store(database.url))
    lease, *_ = await many_leases(store)

    async def renews():
        try:
            for _ in range(3):
                await store.keep_alive(lease)
        except StoreUnavailable:
            return False
        return True

    for server in database.servers:
        await until(renews)
        server.kill()
        await until(renews)
        server.start()


@pytest.mark.databases("ovsdb", quick=True)
async def test_ovsdb_with_the_earlier_schema_renews_in_the_list_until_it_is_converted(
    database, engine, tmp_path
):
    def convert(schema):
        subprocess.run(
            ["ovsdb-client", "convert", f"tcp:{database.servers[0].member.address}", schema], check=True
        )

    earlier = json.loads(SCHEMA.read_text())
    del earlier["tables"]["Pulse"]
    (tmp_path / "earlier").write_text(json.dumps(earlier))
    convert(tmp_path / "earlier")
    store = engine.open()
    assert await entries_for_renewals(database, store) == 5
    assert "ovsdb-client convert" in " ".join(await store.problems())
    convert(SCHEMA)
    assert await entries_for_renewals(database, store) == 0
    assert await store.problems() == ()


@pytest.mark.databases("nats")
async def test_nats_renews_in_the_list_if_the_stream_of_pulses_is_refused(database, store):
    async with await nats.connect(database.url) as client:
        await client.jetstream().add_stream(name="plait-pulses", subjects=["foreign"])
    assert await entries_for_renewals(database, store) == 5
