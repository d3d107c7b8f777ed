"""Settings and states of single databases, and what the operator is told about them."""

import asyncio
import time

import asyncpg
import nats
import pytest
from redis import Redis

from plait.lab.recipes import promote
from plait.store.api import CommitsLost, Delete, Put, StoreError, StoreUnavailable
from plait.store.contract.engine import put
from plait.store.open import open_store
from plait.store.ordered.replica import Replica

from .workload import until

redis_only = pytest.mark.databases("redis", "valkey", quick=True)


def redis(server, *command):
    with Redis(*server.member.address) as client:
        return client.execute_command(*command)


async def sql(server, *statements):
    client = await asyncpg.connect(f"postgresql://postgres@{server.member.address}/plait")
    for statement in statements:
        await client.execute(statement)
    await client.close()


async def reported(store, text):
    async def is_reported():
        return text in " ".join(await store.problems())

    await until(is_reported)


@redis_only
async def test_redis_reports_settings_that_lose_data(database, store):
    assert await store.problems() == ()
    for setting in (("appendfsync", "everysec"), ("appendonly", "no"), ("maxmemory-policy", "allkeys-lru")):
        redis(database.servers[0], "CONFIG", "SET", *setting)
        await reported(store, f"set {setting[0]}")


@redis_only
async def test_a_full_redis_refuses_whole_commits_and_keeps_hosts_alive(database, store):
    await put(store, "a")
    redis(database.servers[0], "CONFIG", "SET", "maxmemory", 1)
    with pytest.raises(StoreError, match="raise maxmemory"):
        await store.commit([], [Delete("a"), Put("b", b"")])
    assert list((await store.snapshot("")).items) == ["a"]
    await reported(store, "raise maxmemory")
    await store.commit([], [Delete("a"), Put("host", b"", await store.grant(60))])


@redis_only
@pytest.mark.parametrize("evicted", ["names", "items", "state", "history"])
async def test_a_redis_that_evicted_a_key_does_not_pass_for_empty(database, store, evicted):
    await put(store, "a")
    redis(database.servers[0], "DEL", f"plait:{evicted}")
    with pytest.raises(StoreError, match="noeviction"):
        await store.snapshot("")


@redis_only
async def test_a_redis_that_is_emptied_under_a_connection_is_detected(database, store, opened):
    neighbour = opened(open_store(database.url + "/1"))
    await put(store, "a")
    await put(neighbour, "b")
    redis(database.servers[0], "FLUSHDB")
    with pytest.raises(CommitsLost):
        await store.snapshot("")
    assert list((await neighbour.snapshot("")).items) == ["b"]


@pytest.mark.databases("redis", "valkey")
async def test_a_failover_to_a_lagging_replica_is_foretold_and_detected(deploy, opened):
    database = deploy(size=2)
    with pytest.raises(StoreError, match=r"add \?sentinel="):
        await opened(open_store(database.url.partition("?")[0])).get([])
    database.sentinels[0].kill()
    master, replica = database.servers
    url = f"redis://{replica.member.address},{master.member.address}"
    careless, careful = opened(open_store(url)), opened(open_store(url + "?replicas=1"))
    await reported(careless, "add ?replicas=1")
    await put(careful, "kept")
    redis(replica, "REPLICAOF", "NO", "ONE")
    await put(careless, "lost")
    with pytest.raises(StoreUnavailable, match="only 0 of 1 replicas"):
        await put(careful, "never acknowledged")
    master.kill()
    with pytest.raises(CommitsLost):
        await careless.get(["lost"])
    await reported(opened(open_store(url)), f"{master.member.address} can't be reached")


@pytest.mark.databases("postgresql")
async def test_postgresql_reports_settings_that_lose_data(database, store):
    assert await store.problems() == ()
    for setting in ("fsync", "synchronous_commit", "autovacuum"):
        await sql(database.servers[0], f"ALTER SYSTEM SET {setting} = off", "SELECT pg_reload_conf()")
        await reported(store, f"set {setting} = on")


@pytest.mark.databases("postgresql")
async def test_postgresql_without_its_standby_acknowledges_nothing_and_keeps_hosts_alive(deploy, opened):
    database = deploy(size=2)
    store = opened(open_store(database.url))
    database.servers[1].kill()
    with pytest.raises(StoreUnavailable):
        await put(store, "a")
    await reported(store, "commits wait for a standby")
    await store.keep_alive(await store.grant(60))


@pytest.mark.databases("postgresql")
async def test_a_failover_to_a_lagging_standby_is_detected(deploy, opened):
    database = deploy(size=2)
    primary, standby = database.servers
    store = opened(open_store(database.url))
    await put(store, "kept")
    await sql(primary, "ALTER SYSTEM SET synchronous_commit = local", "SELECT pg_reload_conf()")
    standby.kill()
    await put(store, "lost")
    primary.kill()
    standby.start()
    await until(lambda: standby.log.read_text().count("ready to accept read-only") == 2)
    promote(standby.member)
    with pytest.raises(CommitsLost):
        await store.get(["lost"])
    assert list((await opened(open_store(database.url)).snapshot("")).items) == ["kept"]


@pytest.mark.databases("postgresql")
async def test_first_clients_of_postgresql_create_the_tables_once(database, engine):
    await sql(database.servers[0], "DROP SCHEMA plait CASCADE")
    assert sorted(await asyncio.gather(*(put(engine.open(), "a") for _ in range(5)))) == [1, 2, 3, 4, 5]
    await sql(database.servers[0], "UPDATE plait.state SET version = 2")
    with pytest.raises(StoreError, match="upgrade Plait"):
        await engine.open().get([])


@pytest.mark.databases("nats")
async def test_limits_of_a_nats_stream_are_reported(database, store):
    await put(store, "a", bytes(9000))
    async with await nats.connect(database.url) as client:
        config = (await client.jetstream().stream_info("plait")).config
        await client.jetstream().update_stream(config, max_bytes=10_000, max_age=3600)
    await reported(store, "raise max_bytes")
    await reported(store, "drops old messages")
    with pytest.raises(StoreError, match="it is full"):
        await put(store, "b", bytes(9000))


@pytest.mark.databases("nats")
async def test_an_old_nats_is_reported_if_it_replicates(deploy, opened, monkeypatch):
    monkeypatch.setattr("plait.store.nats.driver.OLDEST_REPLICATING", (99, 0, 0))
    url = deploy(size=3).url
    await reported(opened(open_store(url)), "may lose commits at a failover: upgrade to 99.0.0")
    single = opened(open_store(f"{url}/single?replicas=1"))
    assert "upgrade" not in " ".join(await single.problems())


@pytest.mark.databases("ovsdb", quick=True)
async def test_a_client_that_has_read_another_list_is_reported(store, engine, monkeypatch):
    await put(store, "a")
    with monkeypatch.context() as diverged:
        diverged.setattr(Replica, "seen", (1, 0))
        await put(store, "b")
    (problem,) = await engine.open().problems()
    assert "different copies" in problem


@pytest.mark.databases("ovsdb", quick=True)
async def test_leases_of_a_list_that_no_agent_follows_are_reported(store, monkeypatch):
    with monkeypatch.context() as long_ago:
        long_ago.setattr(time, "time", lambda: 0.0)
        lease = await store.grant(600)
    await reported(store, "no agent renews")
    await store.keep_alive(lease)
    assert await store.problems() == ()
