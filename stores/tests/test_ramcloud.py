"""RAMCloud with each of its processes failing, and under two hosts with packets."""

import asyncio
import os
import shutil
from contextlib import ExitStack, aclosing
from functools import partial

import pytest
from tests.contract.databases.test_many_leases import log_of
from tests.contract.databases.workload import pass_contract, working
from tests.lab.failures.test_databases import cluster, no_loss, states
from tests.lab.failures.test_unknown_store import plait, restart
from tests.support.daemons.databases import Server
from tests.support.daemons.etcd import free_ports
from tests.support.daemons.packaged import ramcloud_coordinator, ramcloud_server

from plait.lab import recipes
from plait.lab.host import LabHost
from plait.lab.storage import wait_served
from plait.lab.waiting import wait_until
from plait.store.api import CommitsLost, StoreError, StoreUnavailable
from plait.store.contract.engine import put
from plait.store.open import open_store


@pytest.fixture
def kind():
    return "ramcloud"


@pytest.fixture
def start(tmp_path):
    """Starts a process of a recipe, on a port of its own."""
    with ExitStack() as running:

        def start(recipe):
            (port,) = free_ports(1)
            server = Server(recipes.Member(tmp_path / str(port), "127.0.0.1", ((port,),)), recipe)
            running.callback(server.kill)
            server.start()
            return server

        yield start


@pytest.mark.parametrize(
    ("url", "reason"),
    [
        ("ramcloud://", "a server is host:port"),
        ("ramcloud+tls://127.0.0.1", "has neither"),
        ("ramcloud://plait:secret@127.0.0.1", "has neither"),
        ("ramcloud://127.0.0.1?password-file=none", "has neither"),
        ("ramcloud://127.0.0.1/a/b", "'a/b': use letters"),
        ("ramcloud://127.0.0.1?zookeeper=", "'': use letters"),
        ("ramcloud://[::1]", "no IPv6"),
    ],
)
def test_a_wrong_url_gets_its_remedy(url, reason):
    with pytest.raises(StoreError, match=reason):
        open_store(url)


async def test_a_library_that_does_not_load_is_named(tmp_path, monkeypatch, opened):
    (tmp_path / "libramcloud.so").touch()
    monkeypatch.setenv("LD_LIBRARY_PATH", str(tmp_path))
    async with await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1") as server:
        store = opened(open_store(f"ramcloud://127.0.0.1:{server.sockets[0].getsockname()[1]}"))
        with pytest.raises(StoreError, match=r"libramcloud\.so.*install RAMCloud's client library"):
            await store.get(["a"])


@pytest.mark.parametrize("fault", ["kill", "pause"])
async def test_a_failover_of_the_master_and_the_coordinator_loses_no_commit(start, fault):
    zookeeper = start(recipes.zookeeper).member.address
    url = f"ramcloud://{zookeeper}?zookeeper=main"
    coordinating = partial(ramcloud_coordinator, zookeeper=zookeeper)
    coordinator = start(coordinating)
    servers = [start(partial(ramcloud_server, zookeeper=zookeeper)) for _ in range(3)]
    wait_served(url)
    async with working(url) as work:
        store = work.engine.open()
        lease = await store.grant(600)
        (master,) = (server for server in servers if "Took ownership" in server.log.read_text())
        getattr(master, fault)()
        await work.progress()
        master.resume()
        await work.progress()
        coordinator.kill()
        start(coordinating)
        wait_served(url)
        await store.keep_alive(lease)
    assert not any(isinstance(error, CommitsLost) for error in work.errors)
    if fault == "kill":
        await pass_contract(url)


async def test_a_cluster_that_has_lost_its_data_is_detected(database, engine, store):
    await put(store, "lost")
    database.kill()
    shutil.rmtree(database.servers[0].member.data)
    database.start()
    await put(engine.open(), "later")
    with pytest.raises(StoreError):  # This call may still wait for the former master.
        await store.get(["lost"])
    with pytest.raises(CommitsLost):
        await store.get(["lost"])


async def test_a_client_behind_the_floor_uses_no_removed_position(database):
    async with log_of(database) as log, log_of(database) as lagging:
        last = await lagging.last()
        for entry in (b"removed", b"removed", b"kept"):
            await log.append(entry)
        await log.trim(last + 2)
        await log.trim(last)
        await lagging.append(b"late")
        with pytest.raises(StoreUnavailable, match="removed before it was read"):
            await anext(lagging.entries())
    async with log_of(database) as new, aclosing(new.entries()) as entries:
        assert [await anext(entries) for _ in range(2)] == [(last + 3, b"kept"), (last + 4, b"late")]


@pytest.mark.lab
def test_two_hosts_follow_the_store_and_outlive_it(kind, monkeypatch):
    own, library = LabHost.env.fget, {"LD_LIBRARY_PATH": os.environ.get("LD_LIBRARY_PATH", "")}
    monkeypatch.setattr(LabHost, "env", property(lambda host: own(host) | library))
    with cluster("sqlite") as lab:
        url = lab.storage.serve(kind, 7000)
        wait_until(lambda: states(lab, url) == {}, "the new store serves", timeout_s=90)
        plait(lab, "store", "copy", lab.settings.store_url, url)
        for host in lab.hosts.values():
            restart(host, store=url)
        plait(lab, "status", "--store", url, "--wait", "60")
        reaches = partial(lab.find_endpoint("on-h1").reaches, lab.find_endpoint("on-h2").v4)
        plait(lab, "port", "set", "on-h2", "--disabled", "--store", url)
        wait_until(lambda: not reaches(), "the disabled port is cut off")
        plait(lab, "port", "set", "on-h2", "--enabled", "--store", url)
        wait_until(reaches, "the enabled port is reached")
        plait(lab, "audit", "--store", url)
        with no_loss(lab) as pings:
            lab.journal.process(kind).kill()
            assert pings.wait_answered(2000, timeout_s=120)
