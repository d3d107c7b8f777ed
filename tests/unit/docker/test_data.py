"""Only the machine with a service's data starts it, and only one copy answers."""

import asyncio
from contextlib import suppress
from itertools import groupby

import pytest
from msgspec.structs import replace
from tests.histories.servers import LABELS, VOLUME, on_servers, settle
from tests.histories.test_stores import rush

from plait.apps.balance import is_healthy
from plait.diagnose.status import overview
from plait.docker.containers.mount_watch import BindMount, MountWatch
from plait.features.https.proxy.sites import SitePlan
from plait.intent import InUse
from plait.model.codec import encode
from plait.model.compose.applications import DataContents, DataMount, WatchedFiles
from plait.model.compose.volume_files import MountInFiles, VolumeFacts
from plait.model.compose.volumes import separate_copies
from plait.model.compose.watched_files import Disk, unchanged_digests
from plait.model.entities import SAFE_DEFAULTS, LiveHost
from plait.model.view.lens import Lens
from plait.model.view.records import Change
from plait.store import keys
from plait.store.api import Put

pytestmark = pytest.mark.ci


async def remedies(cluster) -> dict[str, str]:
    return {problem.code: problem.remedy for problem in (await overview(cluster.intent.store)).verdict}


async def has_backends(cluster) -> bool:
    return any("/backend/" in key for key in (await cluster.snapshot()).items)


async def replace_cut_off(cluster, h1, h2, **settings):
    """Return the store as it was while h1 had the data."""
    await cluster.place("h1")
    await h1.deploy(**settings)
    before = await cluster.snapshot()
    await h1.set_store(False)
    await cluster.place("h2")
    await h2.take_data()
    assert await h2.deploy() == ""
    return before


@on_servers
async def test_a_new_placement_leaves_the_service_with_its_data_until_a_handover(cluster, h1, h2):
    await h1.deploy()  # It runs before its record exists, as after an upgrade.
    await cluster.place("h1")
    await cluster.place("h2")
    assert "the data of service shop/db is on h1" in await h2.deploy()
    assert (h2.reaches(), h1.status()) == ({"h1"}, "ok")
    assert "place shop db h1" in (await remedies(cluster))["application-data-left-behind"]
    with pytest.raises(InUse, match="still runs on h1"):
        await h2.take_data()
    await h1.remove()
    await h2.take_data()
    assert (await h2.deploy(), h1.reaches()) == ("", {"h2"})
    with pytest.raises(InUse, match="does not belong to h1"):
        await h1.take_data()
    await cluster.place("h1")
    assert "is on h2" in await h1.deploy()


@on_servers
async def test_an_agent_keeps_the_mounts_of_hooks_and_guards_them(cluster, h1, h2):
    await cluster.place("h1")
    of_hook = [DataMount(path="pre_start/seed", source="seed")]
    await cluster.intent.applications.change_data("shop", "db", lambda d: d.with_passing(h1.machine, of_hook))
    for mounts, paths in (((VOLUME,), ("/data", "pre_start/seed")), ((), ("pre_start/seed",))):
        await h1.deploy(mounts=mounts)
        assert [copy.paths for copy in (await cluster.intent.applications.get("shop")).data_copies] == [paths]
    await cluster.place("h2")
    assert "the data of service shop/db is on h1" in await h2.deploy(mounts=())


@on_servers
async def test_a_reinstalled_host_starts_no_empty_database(cluster, h1, h2):
    await cluster.place("h1")
    await h1.deploy()
    h1 = await cluster.install("h1")
    assert "the machine that was h1 before" in await h1.deploy()
    assert "needs the data first" in (await remedies(cluster))["application-down"]
    assert await h1.deploy(labels=LABELS | {"com.docker.compose.oneoff": "True"}) == ""
    await cluster.intent.applications.forget("shop", "db")
    assert await h1.deploy() == ""


@on_servers
async def test_a_host_that_returns_is_ignored_until_it_has_cut_off_its_copy(cluster, h1, h2):
    await replace_cut_off(cluster, h1, h2, labels=LABELS | {"plait.service": "sql:80"}, published=5432)
    assert await cluster.intent.published.list()
    assert await has_backends(cluster)
    assert (h1.reaches(), h2.reaches()) == ({"h1"}, {"h2"})
    await h1.set_store(True)
    await settle()
    assert (h1.reaches(), h1.runs, h1.devices) == ({"h2"}, True, {})
    assert await cluster.intent.published.list() == []
    assert not await has_backends(cluster)
    assert "is cut off" in h1.status()
    assert "restart" not in h1.status()
    h1.docker.crash()
    await settle()
    assert "belongs to h2" in h1.db.error


@on_servers
async def test_a_superseded_copy_keeps_its_network_when_docker_29_boots(cluster, h1, h2):
    h1.docker.version = 29
    await replace_cut_off(cluster, h1, h2, labels=LABELS)
    await h1.set_store(True)
    await settle()
    networks = h1.db.networks
    h1.docker.crash()
    await settle()
    assert "belongs to h2" in h1.db.error
    assert h1.db.networks == networks


@on_servers
async def test_a_superseded_copy_serves_no_site_while_the_store_still_has_its_backend(cluster, h1, h2):
    await cluster.place("h1")
    await h1.deploy(labels=LABELS | {"plait.http": "db.example.com", "plait.http.sticky": "true"})
    assert h1.status() == "ok"
    (route,) = await cluster.intent.http_routes.list()
    service = await cluster.intent.services.get(route.service)
    await h2.deploy(labels={}, mounts=())
    (proxy,) = h2.agent.ports().values()
    h2.agent.engine.change([Change(LiveHost, "h1", LiveHost(name="h1", vtep="192.0.2.1"))])

    def is_chosen() -> dict[str, bool]:
        h2.reaches()
        lens = Lens(h2.agent.engine.view)
        (backend,) = lens.backends(service.id)
        plan = SitePlan(
            lens, [route], [service], own={proxy.network: proxy}, devices=(), former={}, closed={}
        )
        by_proxy = (proxy.network, backend.ips[0]) in plan.upstreams
        return {"by the switch": is_healthy(lens, service, backend), "by the proxy": by_proxy}

    assert is_chosen() == {"by the switch": True, "by the proxy": True}
    await h1.set_store(False)
    await cluster.place("h2")
    await h2.take_data()
    assert is_chosen() == {"by the switch": False, "by the proxy": False}
    await h1.set_store(True)
    await settle()
    assert not await has_backends(cluster)


@on_servers
async def test_a_superseded_container_on_a_bridge_is_stopped(cluster, h1, h2):
    await h1.docker.add_network("plain", "172.20.0.0/27")
    await replace_cut_off(cluster, h1, h2, networks=("back", "plain"))
    await h1.set_store(True)
    await settle()
    assert not h1.runs


@pytest.mark.parametrize(("term", "holder"), [(1, "h2"), (0, "h1")])
@on_servers
async def test_a_handover_outlasts_a_restore_but_not_its_recovery(cluster, h1, h2, term, holder):
    await cluster.intent.store.commit([], [Put(keys.RECOVERY, b'{"term":1}')])
    backup = await replace_cut_off(cluster, h1, h2)
    if term == 0:
        del backup.items[keys.RECOVERY]
    h1.has_store = True
    await cluster.restore(backup)
    assert h1.reaches() == {holder}
    assert ((await cluster.data()).hosts, h2.reaches()) == ([holder], {holder})


@on_servers
async def test_copies_on_several_hosts_stay_until_only_one_host_is_left(cluster, h1, h2):
    await cluster.place("h1", "h2")
    assert (await h1.deploy(), await h2.deploy(), h1.reaches()) == ("", "", {"h1", "h2"})
    await cluster.place("h2")
    assert (h1.reaches(), (await cluster.data()).hosts) == ({"h2"}, ["h2"])


@on_servers
async def test_a_host_that_is_placed_later_begins_its_copy_only_by_a_move(cluster, h1, h2):
    await cluster.place("h1", "h2")
    await h1.deploy()
    await cluster.place("h1")
    backup = await cluster.snapshot()
    await cluster.place("h1", "h2")
    assert "h2 would begin a separate copy" in await h2.deploy()
    assert await h2.deploy(mounts=()) == ""
    await h2.remove()
    await h2.take_data()
    assert (await h2.deploy(), h1.reaches()) == ("", {"h1", "h2"})
    await cluster.restore(backup)
    assert (await cluster.data()).hosts == ["h1"]


@on_servers
async def test_one_of_two_copies_is_replaced_while_it_runs(cluster, h1, h2):
    h3 = await cluster.install("h3")
    await cluster.place("h1", "h2")
    await h1.deploy()
    await h2.deploy()
    await cluster.place("h1", "h3")
    await h3.take_data()
    assert await h3.deploy() == ""


@on_servers
async def test_of_two_unrecorded_copies_the_placed_one_answers(cluster, h1, h2):
    await h1.deploy()
    await h2.deploy()
    await h2.set_store(False)
    await cluster.place("h2")
    await h2.set_store(True)
    await settle()
    assert h1.reaches() == {"h2"}


@on_servers
async def test_a_service_that_has_no_data_any_more_moves_freely(cluster, h1, h2):
    await replace_cut_off(cluster, h1, h2)
    await h1.set_store(True)
    socket = VOLUME | {"Type": "bind", "Source": "/var/run/docker.sock"}
    await h2.deploy(mounts=(VOLUME | {"RW": False}, VOLUME | {"Type": "tmpfs"}, socket))
    assert (await cluster.data()).hosts == []
    await h1.remove()
    await cluster.place("h1")
    assert (await h1.deploy(mounts=()), h1.reaches()) == ("", {"h1", "h2"})


@on_servers
async def test_a_stopped_copy_does_not_supersede_the_only_one_that_runs(cluster, h1, h2):
    await h1.deploy()
    await h2.deploy()
    await h2.docker.stop(h2.db)
    await h2.agent.plugin.handlers()["moved"](
        {"project": "shop", "folder": "/", "services": [], "placed_in": "default"}
    )
    await h1.set_store(False)
    await cluster.place("h2")
    await h1.set_store(True)
    await settle()
    assert (await cluster.data()).hosts == ["h1"]


@on_servers
async def test_a_copy_that_its_host_records_late_stays_when_the_other_host_is_drained(cluster, h1, h2):
    await h1.deploy()
    await h2.deploy()
    await h2.set_store(False)
    await cluster.place("h1", "h2")
    await cluster.place("h2")
    await h2.set_store(True)
    await settle()
    assert (h1.reaches(), (await cluster.data()).holder.machine) == ({"h2"}, h2.machine)


@on_servers
async def test_a_service_that_no_move_has_seen_does_not_start_on_another_hosts_volume(cluster, h1, h2):
    orders, renamed = VOLUME | {"Name": "shop_orders"}, LABELS | {"com.docker.compose.service": "postgres"}
    await cluster.place("h1")
    await h1.deploy(mounts=(orders,))
    assert "has the volumes of db, whose data is on h1" in await h2.deploy(labels=renamed, mounts=(orders,))
    assert "separate copy" in await h2.deploy(labels=renamed, mounts=(orders | {"Destination": "/backup"},))
    assert await h1.deploy(labels=renamed, mounts=(orders,)) == ""


@on_servers
async def test_the_agent_adds_the_volumes_to_a_record_of_the_last_release(cluster, h1, h2):
    await cluster.place("h1")
    await h1.deploy(mounts=(VOLUME | {"Name": "shop_orders"},))
    copies = tuple(replace(copy, mounts=()) for copy in (await cluster.data()).copies)
    await cluster.intent.applications.change("shop", lambda stored: replace(stored, data_copies=copies))
    await settle()
    assert (await cluster.data()).mounts == [DataMount(path="/data", source="shop_orders")]


async def with_files(cluster, server, **mounts) -> None:
    """Store the facts of a move whose files give each service these mounts."""
    listed = [mount for of_service in mounts.values() for mount in of_service]
    await cluster.intent.applications.change(
        "shop", VolumeFacts(machine=server.machine, services=set(mounts), mounts=listed).apply
    )
    await settle()


@on_servers
async def test_a_volume_that_its_service_has_lost_starts_no_other_service_elsewhere(cluster, h1, h2):
    orders, store = VOLUME | {"Name": "shop_orders"}, LABELS | {"com.docker.compose.service": "store"}
    await cluster.place("h1")
    await h1.deploy(mounts=(orders,))
    await h1.deploy(mounts=())
    (volume,) = (await cluster.intent.applications.get("shop")).volumes
    assert (volume.name, [holder.machine for holder in volume.left]) == ("shop_orders", [h1.machine])
    await cluster.place("h1", "h2")
    moved = orders | {"Destination": "/rows"}
    assert "the data of service shop/store is on h1" in await h2.deploy(labels=store, mounts=(moved,))
    assert await h1.deploy(labels=store, mounts=(moved,)) == ""


@on_servers
async def test_a_declared_volume_is_neither_recorded_nor_guarded(cluster, h1, h2):
    logs = VOLUME | {"Name": "shop_logs"}
    await cluster.place("h1")
    await h1.deploy(mounts=(logs,))
    await h1.remove()
    await cluster.place("h2")
    await h2.take_data()  # h2 remembers this.
    await h2.deploy(mounts=(logs,))
    await with_files(cluster, h2, db=[MountInFiles("db", DataMount(path="/data", source="shop_logs"), True)])
    await cluster.place("h1")
    assert (await h1.deploy(mounts=(logs,)), h2.reaches()) == ("", {"h1", "h2"})
    assert (await cluster.data()).copies == []


@pytest.mark.parametrize("is_placed_first", [True, False])
@on_servers
async def test_separate_copies_are_a_problem_once_all_hosts_are_upgraded(cluster, h1, h2, is_placed_first):
    if is_placed_first:
        await cluster.place("h1", "h2")
    for server in (h1, h2):
        assert await server.deploy(mounts=(VOLUME | {"Name": "shop_orders"},)) == ""
    await cluster.place("h1", "h2")
    stored = await cluster.intent.applications.get("shop")
    found = separate_copies(replace(stored, volumes=()), {"db": ["h1", "h2"]})
    assert [copies.volumes for copies in found] == [["shop_orders"]]
    assert separate_copies(stored, {"db": ["h1"]}) == []
    for upgraded in ([], ["h1"], ["h1", "h2"]):
        for name in ("h1", "h2"):
            live = LiveHost(
                name=name, vtep=f"192.0.2.{name[1]}", abilities=(SAFE_DEFAULTS,) * (name in upgraded)
            )
            await cluster.intent.store.commit([], [Put(keys.host(name), encode(live))])
        assert ("application-separate-data" in await remedies(cluster)) == (len(upgraded) == 2)
    assert (h1.runs, h2.runs) == (True, True)


@on_servers
async def test_the_agent_records_whether_a_service_has_changed_a_bind_mount(cluster, h1, h2, monkeypatch):
    async def in_this_thread(work, *arguments):  # Virtual time does not wait for another.
        return work(*arguments)

    async def unchanged() -> set[str]:
        await asyncio.sleep(30)
        return unchanged_digests((await cluster.data()).application, "/etc/db.json")

    monkeypatch.setattr(asyncio, "to_thread", in_this_thread)
    files, inodes = {"/etc/db.json": DataContents(files=1, digest="first")}, {"/etc/db.json": 1}
    watch = h1.agent.plugin.parts.guard.data.watch
    watch.disk = Disk(lambda _: files["/etc/db.json"], lambda *_: True, lambda _: inodes["/etc/db.json"])
    running = asyncio.create_task(watch.run())
    await cluster.place("h1")
    await h1.deploy(mounts=(VOLUME | {"Type": "bind", "Source": "/etc/db.json"},))
    assert await unchanged() == {"first"}
    files["/etc/db.json"], inodes["/etc/db.json"] = DataContents(files=1, digest="replaced"), 2
    assert await unchanged() == {"replaced"}
    files["/etc/db.json"] = DataContents(files=1, digest="written")
    assert await unchanged() == set()
    watch.disk = None  # A written mount of a single host is not read again.
    await h1.deploy(mounts=(VOLUME | {"Type": "bind", "Source": "/etc/db.json"},))
    assert (await unchanged(), running.done()) == (set(), False)
    running.cancel()


def test_busy_replicas_cause_a_bounded_number_of_records(monkeypatch):
    async def in_this_thread(work, *arguments):
        return work(*arguments)

    async def watch_for_an_hour():
        mount = BindMount("db", "/logs", WatchedFiles(source="/logs", inode=1, is_written=True), 0, True)
        watch = MountWatch(lambda: [mount], lambda _, seen: (noted.append(seen.digest), watch.wake()))
        now = asyncio.get_running_loop().time
        end = now() + 3000
        watch.disk = Disk(lambda _: DataContents(files=1, digest=str(min(now(), end))), inode=lambda _: 1)
        with suppress(TimeoutError):
            await asyncio.wait_for(watch.run(), 3600)

    monkeypatch.setattr(asyncio, "to_thread", in_this_thread)
    noted = []
    rush(watch_for_an_hour())
    assert ([bool(digest) for digest, _ in groupby(noted)], len(noted) < 1500) == (
        [*[True] * 5, False, True],
        True,
    )


@on_servers
async def test_a_one_off_container_ends_the_contents_that_a_move_has_recorded(cluster, h1, h2):
    orders, empty = VOLUME | {"Name": "shop_orders"}, DataContents(read_at=1)
    await cluster.place("h1")
    await h1.deploy(mounts=(orders,))
    await h1.remove()
    left = [DataMount(path="/data", source="shop_orders", contents=empty)]
    await cluster.intent.applications.change_data("shop", "db", lambda data: data.left_on(h1.machine, left))
    await settle()
    assert (await cluster.data()).mounts == left
    await h1.deploy(mounts=(orders,), labels=LABELS | {"com.docker.compose.oneoff": "True"})
    assert (await cluster.data()).mounts == [replace(left[0], contents=None)]


@on_servers
async def test_the_label_for_the_move_is_no_problem_on_a_bridge(cluster, h1, h2):
    await h1.docker.add_network("plain", "172.20.0.0/27")
    for label, is_problem in (("plait.no-data", False), ("plait.routes", True)):
        await h1.deploy(labels=LABELS | {label: "10.0.0.0/8"}, networks=("plain",))
        assert ("has no effect" in h1.status()) == is_problem


@on_servers
async def test_a_confined_host_records_its_copies_but_no_volumes(cluster, h1, h2, monkeypatch):
    monkeypatch.setattr("plait.docker.containers.data.confined_hosts", lambda view: {"h1", "h2"})
    await cluster.place("h1")
    await h1.deploy(mounts=(VOLUME | {"Name": "shop_orders"},))
    stored = await cluster.intent.applications.get("shop")
    assert (len(stored.data_copies), stored.volumes) == (1, ())
