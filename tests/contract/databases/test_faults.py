"""Each driver with its server killed, paused, failed over, slow, full, and restored from a backup."""

import asyncio
import os
import shutil
import subprocess
from contextlib import aclosing, suppress

import pytest
from tests.support.daemons.databases import Deployment
from tests.support.privileges import skip_unless_privileged

from plait.lab.recipes import promote
from plait.store.api import Change, CommitsLost, Compacted, Put, StoreUnavailable
from plait.store.contract.engine import put
from plait.store.follow import Available, Unavailable, follow
from plait.store.open import open_store
from plait.store.remote.connection import HISTORY_BYTES

from .proxy import proxied
from .workload import pass_contract, until, working


@pytest.mark.databases(quick=True)
async def test_a_killed_server_keeps_commits_and_leases(database, store):
    lease = await store.grant(600)
    async with working(database.url) as work:
        database.kill()
        database.start()
    assert not any(isinstance(error, CommitsLost) for error in work.errors)
    await store.keep_alive(lease)


@pytest.mark.databases(quick=True)
async def test_a_closed_store_leaves_no_task_behind(database):
    before = asyncio.all_tasks()
    store = open_store(database.url)
    async with aclosing(store.watch("a/", await put(store, "a/1"))) as watch:
        await put(store, "a/2")
        await anext(watch)
    await store.close()
    assert [task for task in asyncio.all_tasks() - before if not task.cancelling()] == []


async def test_a_server_that_is_down_is_named(database, store):
    database.kill()
    with pytest.raises(StoreUnavailable, match=f"{database.servers[0].member.address}.*check the server"):
        await store.get(["a"])


async def test_a_paused_server_is_reported_before_the_leases_that_ended_meanwhile(database, store):
    (server,) = database.servers
    async with working(database.url) as work, aclosing(follow(store, "host/")) as events:
        await anext(events)
        await store.commit([], [Put("host/a", b"", await store.grant(7))])
        await anext(events)
        server.pause()
        assert isinstance(await anext(events), Unavailable)
        await until(lambda: work.errors)
        server.resume()
        assert isinstance(await anext(events), Available)
        assert (await anext(events)).changes == (Change("host/a", None),)


@pytest.mark.databases("redis", "valkey", "postgresql")
@pytest.mark.parametrize("fault", ["kill", "pause"])
async def test_a_failover_to_a_synchronous_replica_loses_no_commit(deploy, kind, fault):
    database = deploy(size=2 if kind == "postgresql" else 3)
    await until(lambda: all(each.log.read_text().count("+slave") >= 2 for each in database.sentinels))
    async with working(database.url) as work:
        assert await work.engine.open().problems() == ()
        getattr(database.servers[0], fault)()
        if kind == "postgresql":
            promote(database.servers[1].member)
    if fault == "kill":
        await pass_contract(database.url)


@pytest.mark.databases("ovsdb", "zookeeper", "nats", "rethinkdb", etcd=True)
@pytest.mark.parametrize(("fault", "repair"), [("kill", "start"), ("pause", "resume")])
async def test_a_cluster_outlives_each_of_its_members(deploy, fault, repair):
    database = deploy(size=3)
    async with working(database.url) as work:
        assert await work.engine.open().problems() == ()
        for server in database.servers:
            getattr(server, fault)()
            await work.progress()
            getattr(server, repair)()
            await work.progress()
    assert not any(isinstance(error, CommitsLost) for error in work.errors)
    if fault == "kill":
        await pass_contract(database.url)


@pytest.mark.databases("ovsdb", "zookeeper")
async def test_a_renewal_goes_to_another_member_when_its_own_hangs(deploy, opened):
    database = deploy(size=3)
    async with working(database.url):
        store = opened(open_store(database.url))
        lease = await store.grant(600)
        database.servers[0].pause()
        await store.keep_alive(lease)
        database.servers[0].resume()


@pytest.mark.databases(etcd=True)
async def test_a_slow_server_keeps_the_whole_contract(database):
    async with proxied(database, delay_s=0.005) as proxy:
        await pass_contract(proxy.url)


@pytest.mark.databases(quick=True)
async def test_a_commit_whose_answer_is_lost_is_not_sent_again(database, kind, opened):
    async with proxied(database) as proxy:
        store = opened(open_store(proxy.url))
        before = await put(store, "a")
        proxy.cut_after = b"eHh4eHh4" if kind in ("ovsdb", "rethinkdb") else b"xxxxxx"
        with pytest.raises(StoreUnavailable):
            await put(store, "a", b"x" * 20)
        assert await put(store, "b") == before + 2


@pytest.fixture
def small_disk(tmp_path):
    skip_unless_privileged()
    data = tmp_path / "0" / "data"
    data.mkdir(parents=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=256m,mode=700", "plait-test", data], check=True)
    yield data
    subprocess.run(["umount", "--lazy", data], check=True)


@pytest.mark.databases(etcd=True)
async def test_the_whole_contract_holds_after_a_full_disk_a_kill_a_pause_and_a_restore(
    small_disk, database, engine, tmp_path
):
    (server,) = database.servers
    async with working(database.url, os.urandom(10_000)) as work:
        with suppress(OSError):
            (small_disk / "filler").write_bytes(bytes(256 << 20))
        await until(lambda: work.errors)
        (small_disk / "filler").unlink()
        database.kill()
        database.start()
        await work.progress()
        work.errors.clear()
        server.pause()
        await until(lambda: work.errors)
        server.resume()
    database.kill()
    backup = shutil.copytree(small_disk, tmp_path / "backup")
    database.start()
    await put(engine.open(), "lost")
    database.kill()
    subprocess.run(["find", small_disk, "-mindepth", "1", "-delete"], check=True)
    shutil.copytree(backup, small_disk, dirs_exist_ok=True)
    database.start()
    assert not (await engine.open().get(["lost"])).items
    await pass_contract(database.url)


@pytest.mark.databases(quick=True)
@pytest.mark.parametrize("later_commits", [0, 1, 5])
async def test_a_restored_backup_is_detected_even_if_its_revision_has_caught_up(
    database: Deployment, engine, tmp_path, later_commits
):
    data = database.servers[0].member.data
    early, late = engine.open(), engine.open()
    await put(early, "kept")
    database.kill()
    shutil.copytree(data, tmp_path / "backup")
    database.start()
    await put(late, "lost")
    database.kill()
    shutil.rmtree(data)
    (tmp_path / "backup").rename(data)
    database.start()
    assert list((await early.snapshot("")).items) == ["kept"]
    for _ in range(later_commits):
        await put(early, "later")
    with pytest.raises(CommitsLost, match="plait status"):
        await late.get(["lost"])
    with pytest.raises(CommitsLost):
        await put(late, "more")


@pytest.mark.databases(quick=True)
async def test_history_is_compacted_without_being_asked(engine, store, kind):
    lease, value = await store.grant(600), os.urandom(900_000)
    start = (await store.commit([], [Put("leased", b"", lease)])).revision
    for _ in range(10 if kind == "ovsdb" else HISTORY_BYTES // len(value) + 3):
        last = await put(store, "large", value)
    await store.close()
    newcomer = engine.open()
    with pytest.raises(Compacted):
        await anext(newcomer.watch("", start))
    await newcomer.revoke(lease)
    found = (await newcomer.snapshot("")).items
    assert {key: (item.value, item.revision) for key, item in found.items()} == {"large": (value, last)}
