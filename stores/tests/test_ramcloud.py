"""RAMCloud with each of its processes failing, and under two hosts with packets."""

import asyncio
import os
import re
import shutil
import socket
import subprocess
import sys
from contextlib import ExitStack, aclosing
from functools import partial
from pathlib import Path

import pytest
from tests.contract.databases.test_many_leases import log_of
from tests.contract.databases.workload import pass_contract, working
from tests.lab.failures.test_databases import cluster, no_loss, states
from tests.lab.failures.test_unknown_store import plait, restart
from tests.support.daemons.databases import Server
from tests.support.daemons.packaged import ramcloud_coordinator, ramcloud_server
from tests.support.guide_blocks import blocks_below
from tests.support.ports import free_ports

from plait.lab import netns, recipes
from plait.lab.host import LabHost, plait_command
from plait.lab.processes import spawn
from plait.lab.storage import wait_served
from plait.lab.waiting import wait_until
from plait.store.api import CommitsLost, StoreError, StoreUnavailable, split_notices
from plait.store.contract.engine import put
from plait.store.open import open_store
from plait_ramcloud.driver import PORT

GUIDE = "ramcloud.md"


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


async def test_the_loss_of_the_newest_entries_is_detected_after_further_commits(database, engine, store):
    await put(store, "kept")
    async with log_of(database) as log:
        kept = await log.last()
    await put(store, "lost")
    remove = f"""if True:
        from plait_ramcloud.library import Table
        table = Table("tcp:host=127.0.0.1,port={database.servers[0].member.address.port}", "", "plait")
        table.remove(table.read("origin")[0].hex() + "/{kept + 1}")
    """
    subprocess.run([sys.executable, "-c", remove], check=True)
    other = engine.open()
    for _ in range(3):
        await put(other, "later")
    assert list((await other.snapshot("")).items) == ["kept", "later"]
    with pytest.raises(CommitsLost):
        await store.get(["lost"])


async def test_the_risk_of_a_loss_is_a_notice_and_no_problem(store):
    problems, (notice,) = split_notices(await store.problems())
    assert problems == ()
    assert "can lose all data" in notice


class Processes:
    """RAMCloud's coordinator and two storage servers in a lab's fabric, with a ZooKeeper that stays up."""

    def __init__(self, lab):
        self._lab = lab
        self._zookeeper = self._start("zookeeper", 2181, recipes.zookeeper).address
        self.url = f"ramcloud://{self._zookeeper.host}"

    def start_coordinator(self, *options):
        self._start("coordinator", PORT, lambda own: [*ramcloud_coordinator(own, self._zookeeper), *options])

    def start_servers(self):
        for number in (1, 2):
            self._start(f"server{number}", PORT + number, partial(ramcloud_server, zookeeper=self._zookeeper))

    def kill(self):
        for name in ("coordinator", "server1", "server2"):
            self._lab.journal.process(name).kill()

    def log(self, name):
        return self._lab.directory / f"{name}.log"

    def _start(self, name, port, recipe):
        lab, fabric = self._lab, self._lab.settings.fabric
        member = recipes.Member(lab.directory / name, lab.settings.underlay_address(0), ((port,),))
        member.data.mkdir(parents=True, exist_ok=True)
        spawn(recipe(member), name=name, journal=lab.journal.path, log=self.log(name), namespace=fabric)

        def listens():
            with netns.inside(fabric, socket.socket) as probe:
                return probe.connect_ex(member.address) == 0

        wait_until(listens, f"{name} listens", timeout_s=120)
        return member


@pytest.mark.lab
def test_two_hosts_keep_their_flows_through_a_loss_and_the_guide_restores_the_dump(monkeypatch, tmp_path):
    own, added = LabHost.env.fget, {"LD_LIBRARY_PATH": os.environ.get("LD_LIBRARY_PATH", "")}
    monkeypatch.setattr(LabHost, "env", property(lambda host: own(host) | added))
    (timer,) = blocks_below(GUIDE, "Take a dump every minute")
    (take_dump,) = re.findall("ExecStart=/usr/bin/(.*)", timer)
    restore, rename = blocks_below(GUIDE, "Restore the dump")
    dump = tmp_path / "plait.dump"

    def follow(commands):
        host, path = lab.host("h1"), f"{Path(plait_command()).parent}:{os.environ['PATH']}"
        shell = ["sh", "-exc", commands.replace("/var/backups", str(tmp_path))]
        done = subprocess.run(
            ["ip", "netns", "exec", host.namespace, *shell],
            env=host.env | {"PATH": path},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        print(done.stdout)
        return done

    def switches_port(option, is_reached):
        plait(lab, "port", "set", "on-h2", option)
        wait_until(lambda: one.reaches(two.v4) == is_reached, f"{option} is in force", timeout_s=60)

    with cluster("sqlite") as lab:
        one, two = map(lab.find_endpoint, ("on-h1", "on-h2"))
        ramcloud = Processes(lab)
        ramcloud.start_coordinator()
        ramcloud.start_servers()
        wait_until(lambda: states(lab, ramcloud.url) == {}, "the new store serves", timeout_s=90)
        plait(lab, "store", "copy", lab.settings.store_url, ramcloud.url)
        for host in lab.hosts.values():
            restart(host, store=ramcloud.url)
        added["PLAIT_STORE"] = ramcloud.url
        (notice,) = blocks_below(GUIDE, "Install the driver")[1:]
        status = follow("plait status --wait 60")
        assert status.returncode == 0
        assert notice.replace("192.0.2.5", lab.settings.underlay_address(0)) in status.stdout
        switches_port("--disabled", False)
        switches_port("--enabled", True)
        assert follow(take_dump).returncode == follow(take_dump).returncode == 0
        good = dump.read_bytes()

        with no_loss(lab):
            ramcloud.kill()
            ramcloud.start_coordinator()
            log = ramcloud.log("coordinator")
            wait_until(lambda: "No log digest" in log.read_text(), "it gives the table up", timeout_s=120)
            ramcloud.start_servers()
            assert "is unreachable" in follow("plait status").stdout
            assert "its table does not answer" in follow(take_dump).stdout

            ramcloud.kill()
            ramcloud.start_coordinator("--reset")
            ramcloud.start_servers()
            logs = [host.agent_log for host in lab.hosts.values()]
            wait_until(
                lambda: all("has lost commits" in log.read_text() for log in logs), "held", timeout_s=120
            )
            assert "is kept" in follow(take_dump).stdout
            assert "no host is known" in follow("plait status").stdout
            restart(lab.host("h2"), store=ramcloud.url)
            assert dump.read_bytes() == good

            assert follow(restore).returncode == 0
            assert "is kept" in follow(take_dump).stdout
            assert follow(rename + take_dump).returncode == 0
        switches_port("--disabled", False)
        plait(lab, "audit")
