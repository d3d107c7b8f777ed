"""A restriction belongs to the name that the operator wrote. `Site.check` judges each first packet."""

import asyncio
import time

import pytest
from tests.histories.operated import on_site
from tests.histories.test_docker_counts import counted
from tests.podman_database import write_database
from tests.support.restrictions import NETWORKS, Entry, Name

from plait.agent.report.ports import Reporting
from plait.cluster.confinement.upkeep import migrate_confined
from plait.diagnose.status import overview
from plait.frontends.attachment_spec import AttachmentSpec, Veth
from plait.frontends.cni.request import port_name
from plait.frontends.engines.attaching import attach
from plait.frontends.engines.labels import ContainerSettings
from plait.intent import IntentError, NotFound, PortSpec, Taken, audit
from plait.manifest.applying import Applier
from plait.manifest.plan.desired import Prune
from plait.manifest.text import reading
from plait.migrations.restrictions import migrate
from plait.model.checks import is_alias
from plait.model.cluster.grants import Confinement
from plait.model.codec import encode
from plait.model.entities import SAFE_DEFAULTS, LiveHost
from plait.model.view.records import Change
from plait.store import keys
from plait.store.api import Put

PG, APP = Name("pg"), Name("app")
ENTRIES = {kind: Entry(kind, (PG,)) for kind in ("db", "disabled", "limited")} | {
    "cut": Entry("cut", (APP, PG))
}
KINDS = pytest.mark.parametrize("kind", ENTRIES)
pytestmark = pytest.mark.ci


async def pair(site, networks=("back",)):
    await site.create_groups()
    return await site.run("app", "h2", networks), await site.run("pg", "h1", networks)


async def restrict(site, entry, line=None):
    await site.plait(line or entry.command)
    site.record.add(entry)
    site.record.reach_all_hosts()


async def undo(site, entry, line=None):
    site.record.end(entry)
    site.record.reach_all_hosts()
    await site.plait(line or entry.undo)


async def listed(site):
    return [
        (row["container"], row["restriction"], row["running"]) for row in await site.plait("restrictions")
    ]


async def set_agent(site, *abilities):
    live = LiveHost(name="h2", vtep="192.0.2.2", abilities=abilities)
    await site.intent.store.commit([], [Put(keys.host("h2"), encode(live))])
    for host in site.hosts.values():
        host.agent.engine.change([Change(LiveHost, live.name, live)])
    await site.settle()


@KINDS
@on_site
async def test_a_restriction_outlasts_a_crash_a_reboot_and_a_move_without_the_store(site, kind):
    _, pg = await pair(site)
    await site.run("app", "h1")  # Both hosts hold addresses.
    await restrict(site, ENTRIES[kind], ENTRIES[kind].command.replace("container:", ""))
    for host in site.hosts.values():
        host.set_cut(True)
    await site.restart(pg)
    site.hosts["h1"].lose_power()
    await site.settle()
    moved = await site.run("pg", "h2")
    assert (pg.state, moved.state) == ("running", "running")
    site.check(exactly=True)


@KINDS
@on_site
async def test_a_restriction_is_listed_while_nothing_runs_and_its_command_ends_it(site, kind):
    app, pg = await pair(site)
    before = (await site.intent.store.snapshot(keys.GROUPS)).items.keys()
    await site.hosts["h1"].docker.stop(pg)
    await restrict(site, ENTRIES[kind])
    await site.restart(pg)
    await site.hosts["h1"].docker.stop(pg, remove=True)
    await site.settle()
    (row,) = [row for row in await site.plait("restrictions") if row["container"] == "pg"]
    assert row["running"] == 0
    await undo(site, ENTRIES[kind], row["undo"])
    pg = await site.run("pg")
    assert site.passes(app, pg)
    assert (site.port(pg).qos, await listed(site)) == (None, [])
    assert (await site.intent.store.snapshot(keys.GROUPS)).items.keys() == before


@KINDS
@on_site
async def test_a_host_that_was_cut_off_ends_a_restriction_of_its_new_port(site, kind):
    _, pg = await pair(site)
    await restrict(site, ENTRIES[kind])
    site.hosts["h1"].set_cut(True)
    await site.restart(pg)
    await undo(site, ENTRIES[kind])
    site.hosts["h1"].restart_agent()
    site.hosts["h1"].set_cut(False)
    await asyncio.sleep(30)
    site.check(exactly=True)


@KINDS
@on_site
async def test_a_renamed_container_keeps_its_restriction_until_that_ends(site, kind):
    app, pg = await pair(site)
    await restrict(site, ENTRIES[kind])
    site.hosts["h1"].docker.rename(pg, "postgres")
    site.record.rename(site.boxes[pg.id], "postgres")
    await site.settle()
    site.check()
    await site.restart(pg)
    with pytest.raises(IntentError, match=r"'plait .*\bpg\b.*' ends that"):
        await site.plait(ENTRIES[kind].undo.replace(":pg", ":postgres"))
    await undo(site, ENTRIES[kind])
    assert site.passes(app, pg)
    await site.run("pg")
    await restrict(site, ENTRIES[kind])
    assert site.passes(app, pg)
    assert site.port(pg).qos is None


@pytest.mark.parametrize(("before", "after"), [("pg", "postgres"), ("postgres", "pg")])
@on_site
async def test_a_rename_that_the_agent_has_missed_opens_nothing_at_a_boot(site, before, after):
    app, pg = await pair(site)
    await restrict(site, ENTRIES["db"])
    host = site.hosts["h1"]
    await host.docker.stop(pg, remove=True)
    pg = await site.run(before)
    host.docker.rename(pg, after)
    site.record.rename(site.boxes[pg.id], after)
    host.lose_power()
    await site.settle()
    assert pg.state == "running"
    assert not site.passes(app, pg)


@on_site
async def test_a_name_with_a_host_and_a_port_s_name_stay_that_narrow(site):
    _, pg = await pair(site, NETWORKS)
    other = await site.run("pg", "h2", NETWORKS)
    await restrict(site, Entry("limited", (Name("pg", "h2"),)), "qos set port pg@h2 --egress 1mbit")
    await restrict(site, Entry("db", (Name("pg", "h1", "back"),)), "group member add db port:pg")
    for container in (pg, other):
        await site.restart(container)
    site.check(exactly=True)
    assert await listed(site) == [("pg@h1:back", "in group db", 1), ("pg@h2", "egress 1mbit", 1)]


@on_site
async def test_a_fixed_address_gives_no_unrestricted_first_packet(site):
    _, pg = await pair(site)
    pg.settings["back"] = {"IPAMConfig": {"IPv4Address": "10.1.0.200"}}
    for kind in ("limited", "disabled"):
        await restrict(site, ENTRIES[kind])
    await site.restart(pg)
    assert (site.port(pg).ips, site.port(pg).enabled) == (("10.1.0.200",), False)


@KINDS
@on_site
async def test_a_narrower_name_ends_nothing_and_a_wider_one_ends_all(site, kind):
    await pair(site)
    await site.run("shop-db-1")

    def named(name):
        return ENTRIES[kind]._replace(names=(*ENTRIES[kind].names[:-1], name))

    await restrict(site, named(Name("shop-db-1")))
    with pytest.raises(IntentError, match=r"shop-db-1( --\w+)?' ends that"):
        await site.plait(named(Name("shop-db-1", "h1")).undo)
    site.check(exactly=True)
    await undo(site, named(Name("shop/db")))
    site.check(exactly=True)
    assert await listed(site) == []


@KINDS
@on_site
async def test_the_end_of_one_name_leaves_the_ports_of_an_overlapping_one_restricted(site, kind):
    await pair(site)
    await site.run("shop-db-1")
    names = Name("shop-db-1"), Name("shop/db", "h1")
    first, second = (ENTRIES[kind]._replace(names=(*ENTRIES[kind].names[:-1], name)) for name in names)
    await restrict(site, first)
    await restrict(site, second)
    await undo(site, first)
    site.check(exactly=True)
    await undo(site, second)
    site.check(exactly=True)


@on_site
async def test_connect_outlasts_a_restart_and_ends_a_disconnect(site):
    app, pg = await pair(site)
    for line in ("group set clients --egress deny", "port set app --group clients", "port set pg --group db"):
        await site.plait(line)
    await site.plait("disconnect app@h2 pg@h1")
    with pytest.raises(IntentError, match="applies to more than these two"):
        await site.plait("connect app@h2:back pg")
    await site.plait("connect app pg")
    for container in (app, pg):
        await site.restart(container)
    assert site.passes(app, pg)
    await site.plait("disconnect app pg --forget")
    assert not site.passes(app, pg)


@on_site
async def test_port_set_replaces_the_groups_of_later_starts_too(site):
    _, pg = await pair(site)
    await site.plait("group member add clients pg@h1")
    await site.plait("port set pg --group db")
    await site.restart(pg)
    assert site.port(pg).groups == ((await site.intent.groups.get("db")).id,)


@on_site
async def test_the_narrower_limit_applies_in_its_direction(site):
    _, pg = await pair(site)
    await site.plait("qos set port pg --egress 1mbit --ingress 2mbit")
    await site.plait("qos set port pg@h1 --egress 3mbit")
    await site.restart(pg)
    assert (site.port(pg).qos.egress_kbit_s, site.port(pg).qos.ingress_kbit_s) == (3000, 2000)
    await site.plait("qos set port pg --egress 4mbit")
    await site.restart(pg)
    assert site.port(pg).qos.egress_kbit_s == 4000


@on_site
async def test_a_name_that_nothing_has_is_refused(site):
    await pair(site)
    for line in ("group member add db gp", "port set pg@h9 --disabled", "disconnect app pg@h1:bakc"):
        with pytest.raises(NotFound):
            await site.plait(line)
    assert await listed(site) == []


@on_site
async def test_a_machine_s_port_keeps_its_restrictions_in_its_own_record(site):
    await site.create_groups()
    await site.intent.ports.create(PortSpec(network="back", name="vm", host="h1"))
    for line in ("group member add db vm", "port set vm --disabled", "qos set port vm --egress 1mbit"):
        await site.plait(line)
    moved = await site.intent.ports.set("vm", host="h2")
    assert (len(moved.groups), moved.enabled, moved.qos.egress_kbit_s) == (1, False, 1000)
    assert (await listed(site), site.remarks) == ([], [])


@on_site
async def test_a_file_leaves_a_command_s_member_and_cut_and_its_own_cut_lasts(site):
    app, pg = await pair(site)
    await site.run("shop-db-1")
    await site.plait("group set db --container pg")
    await restrict(site, ENTRIES["db"])
    await restrict(site, Entry("cut", (PG, Name("shop/db"))))
    groups = "groups: {db: {isolated: true, containers: []}, clients: {}}"
    await apply(site, groups + "\nconnections: [{disconnect: [app, shop/db]}]")
    site.record.add(Entry("cut", (APP, Name("shop/db"))))
    site.record.reach_all_hosts()
    site.check()
    for container in (app, pg):
        await site.restart(container)
    assert len(await listed(site)) == 5


@on_site
async def test_pruning_keeps_the_group_of_a_container_that_does_not_run(site):
    app, pg = await pair(site)
    await restrict(site, ENTRIES["db"])
    await site.hosts["h1"].docker.stop(pg)
    await site.settle()
    await apply(site, "groups: {clients: {}}")
    await site.restart(pg)
    assert not site.passes(app, pg)


def report_as_the_agent(host):
    """Let the agent's own code end the wait for a port. No packet reaches a disabled one's published port."""
    engine = host.agent.engine
    reporting = Reporting(engine, host.intent.store, None, lambda port: None, lambda group: True)

    async def confirm():
        while True:
            while engine.switch.take(100):
                engine.switch.committed()
            reporting.confirmed()
            await asyncio.sleep(0.1)

    host.agent.tasks.append(asyncio.create_task(confirm()))
    host.switch.in_force = reporting.in_force
    host.agent.plugin._site.host_uplink.in_force = lambda ids: asyncio.Event().wait()


@pytest.mark.parametrize("settings", [{}, {"IPAMConfig": {"IPv4Address": "10.1.0.200"}}])
@pytest.mark.parametrize("published", [0, 8080])
@on_site
async def test_a_disabled_container_starts_at_once(site, settings, published):
    _, pg = await pair(site)
    await restrict(site, ENTRIES["disabled"])
    host, pg.settings["back"], pg.published = site.hosts["h1"], settings, published
    await host.docker.stop(pg)
    report_as_the_agent(host)
    async with asyncio.timeout(2):
        await host.docker.start(pg)
    await site.settle()
    assert (pg.state, pg.error, site.port(pg).enabled) == ("running", "", False)
    assert host.agent.engine.faults.state("containers", "ok") == "ok"


@KINDS
@on_site
async def test_a_container_of_podman_is_attached_with_its_restrictions(site, kind):
    _, pg = await pair(site)
    await restrict(site, ENTRIES[kind])
    host, of_docker = site.hosts["h1"], site.port(pg)
    await host.docker.stop(pg, remove=True)
    wanted = AttachmentSpec(port=PortSpec(network="back", aliases=("pg",)), link=Veth(interface="eth0"))
    plugin, settings = host.agent.plugin, ContainerSettings(workload="pg")
    if kind == "disabled":
        report_as_the_agent(host)
    port = (
        await attach(plugin._site, plugin.parts.endpoints._attachments, "podman/pg", wanted, settings)
    ).port
    assert (port.groups, port.enabled, port.qos) == (of_docker.groups, of_docker.enabled, of_docker.qos)


async def apply(site, text):
    await Applier(site.intent, reading.read([("rules.yaml", text)], "default"), Prune.PROJECT).apply()
    await site.settle()


@on_site
async def test_running_ports_migrate_to_their_containers_once_all_agents_are_upgraded(site):
    await set_agent(site)
    app, pg = await pair(site, NETWORKS)
    db = await site.run("shop-db-1", "h1", labels={"plait.groups": "clients"})
    here, there = Name("pg", "h1"), Name("app", "h2")
    for line in (
        *("group member add db port:pg", "qos set port pg --egress 1mbit", "disconnect app pg"),
        *("port set shop/db --disabled", "connect port:app group:db"),
    ):
        await site.plait(line)
    assert await listed(site) == []
    assert "a restart of the container ends this until you upgrade 1 host (h2)" in site.remarks[0]
    with pytest.raises(IntentError, match="does not run, and the agent of host 'h2' can't"):
        await site.plait("port set pg@h2 --disabled")

    await set_agent(site, SAFE_DEFAULTS)
    assert await listed(site) == [
        ("app@h2", "disconnected from pg@h1", 1),
        ("app@h2:back", "connected to group:db", 1),
        ("pg@h1", "disconnected from app@h2", 1),
        ("pg@h1", "egress 1mbit", 1),
        ("pg@h1:back", "in group db", 1),
        ("shop-db-1@h1", "disabled", 1),
    ]
    stored = await site.intent.store.snapshot(keys.GROUPS)
    await migrate(site.intent.store, "h1")
    assert (await site.intent.store.snapshot(keys.GROUPS)).items == stored.items
    assert not any("/port-" in key for key in stored.items)
    for entry in (
        Entry("cut", (there, here)),
        Entry("limited", (here,)),
        Entry("disabled", (Name(db.name),)),
    ):
        site.record.add(entry)
    site.record.reach_all_hosts()
    for container in (app, pg, db):
        await site.restart(container)
    namesake = await site.run("pg", "h2", NETWORKS)
    assert (site.port(namesake).groups, site.port(namesake).qos) == ((), None)
    assert await audit(site.intent.store) == []


@on_site
async def test_a_foreign_vtep_does_not_delay_the_migration(site):
    await set_agent(site)
    await pair(site)
    await site.plait("group member add db pg")
    rack = LiveHost(name="vtep-192.0.2.9", vtep="192.0.2.9")
    site.hosts["h1"].agent.engine.change([Change(LiveHost, rack.name, rack)])
    await set_agent(site, SAFE_DEFAULTS)
    assert await listed(site) == [("pg@h1", "in group db", 1)]


@on_site
async def test_a_manager_migrates_the_ports_of_a_confined_host(site):
    await set_agent(site)
    await pair(site)
    await site.plait("group member add db pg")
    confinement = Confinement(host="h1")
    await site.intent.store.commit([], [Put(keys.confined("h1"), encode(confinement))])
    site.hosts["h1"].agent.engine.change([Change(Confinement, "h1", confinement)])
    await set_agent(site, SAFE_DEFAULTS)
    assert await listed(site) == []
    await set_agent(site)
    manager = asyncio.create_task(migrate_confined(site.intent.store))
    await site.settle()
    assert await listed(site) == []
    await set_agent(site, SAFE_DEFAULTS)
    await asyncio.sleep(30)
    manager.cancel()
    assert await listed(site) == [("pg@h1", "in group db", 1)]


@on_site
async def test_restrictions_add_no_request_to_the_store_at_another_container_s_start(site):
    async def requests(name):
        host = site.hosts["h1"]
        async with counted(host) as counts:
            container = await site.run(name)
        await host.docker.stop(container, remove=True)
        return counts["store reads"], counts["store commits"]

    await pair(site)
    before = await requests("free")
    for entry in ENTRIES.values():
        await restrict(site, entry)
    assert await requests("free") == before == (2, 1)


@KINDS
@on_site
async def test_a_restriction_in_one_network_outlasts_that_network_s_rename(site, kind):
    _, pg = await pair(site, NETWORKS)
    await site.plait(ENTRIES[kind].command.replace(":pg", ":pg@h1:back"))
    before = await listed(site)

    def state():
        ports = (site.port(pg, network) for network in NETWORKS)
        return [(len(port.groups), port.enabled, port.qos) for port in ports]

    restricted = state()
    with pytest.raises(Taken):
        await site.plait("network set back --name front")
    assert await listed(site) == before
    await site.plait("network set back --name inner")
    await site.plait(ENTRIES[kind].undo.replace(":pg", ":pg@h1:back"))
    assert state() == restricted
    await site.restart(pg)
    assert state() == restricted
    await site.plait(ENTRIES[kind].undo.replace(":pg", ":pg@h1:inner"))
    assert (state(), await listed(site)) == ([(0, True, None)] * 2, [])


@pytest.mark.parametrize(("kind", "name"), [("db", "pg"), ("limited", "my_pg"), ("cut", "pg")])
@on_site
async def test_a_container_of_podman_keeps_its_restrictions_after_a_rename(site, kind, name):
    await pair(site)
    host, storage = site.hosts["h1"], site.folder / "podman"
    host.options = {"podman_storage": storage}

    async def restart_agent():
        host.restart_agent()
        await site.settle()

    async def start(id, name):
        plugin = host.agent.plugin
        write_database(storage, {id: {}})
        attachments, settings = (
            plugin.parts.endpoints._attachments,
            ContainerSettings(workload=name, podman_id=id),
        )
        await attachments.detach(id)
        spec = PortSpec(network="back", aliases=tuple(filter(is_alias, (name, id))))
        wanted = AttachmentSpec(port=spec, link=Veth(interface="eth0"))
        port = (await attach(plugin._site, attachments, id, wanted, settings)).port
        await site.settle()
        later = await site.intent.ports.get(port.id)
        assert (later.groups, later.enabled, later.qos) == (port.groups, port.enabled, port.qos)
        return bool(port.groups or port.qos or not port.enabled)

    await restart_agent()
    await start("a1", name)
    await site.plait(ENTRIES[kind].command.replace(":pg", f":{name}"))
    await restart_agent()
    assert await start("a1", "postgres")
    assert await start("a1", "third")
    assert not await start("b2", "postgres")
    await site.plait(ENTRIES[kind].undo.replace(":pg", f":{name}"))
    assert not await start("a1", "third")
    (storage / "db.sql").unlink()
    await start("c3", "other")
    deadline = time.monotonic() + 10  # A thread reads the database, in real time.
    while host.agent.own.records.notes("names in podman", str) != {"c3": "other"}:
        assert time.monotonic() < deadline, "the removed containers are forgotten"
        await asyncio.sleep(0.1)


@KINDS
@on_site
async def test_a_container_without_a_lasting_name_is_restricted_only_as_a_port(site, kind):
    await pair(site)
    name = port_name("4f3a", "cni/back/4f3a/eth0")
    spec = PortSpec(network="back", name=name, host="h3", device="p0000-000000000", namespace="/run/netns/a")
    await site.intent.hosts.create("h3")
    before = await site.intent.ports.create(spec)
    with pytest.raises(IntentError, match=f"a restart would end this.*port:{name}"):
        await site.plait(ENTRIES[kind].command.replace("container:pg", name))
    assert await site.intent.ports.get(name) == before
    await site.plait(ENTRIES[kind].command.replace("container:pg", f"port:{name}"))
    assert await site.intent.ports.get(name) != before
    await site.plait(ENTRIES[kind].undo.replace("container:pg", name))
    assert await site.intent.ports.get(name) == before


@KINDS
@on_site
async def test_an_older_agent_that_returns_is_a_problem_for_the_restrictions_that_it_ignores(site, kind):
    await pair(site)

    async def ignored():
        problems = (await overview(site.intent.store)).verdict
        return [problem.name for problem in problems if problem.code == "group-restriction-ignored"]

    await site.plait(ENTRIES[kind].command)
    await site.plait("qos set port pg@h1 --ingress 1mbit")
    await set_agent(site, SAFE_DEFAULTS)
    assert await ignored() == []
    await set_agent(site)
    assert await ignored() == (["app", "pg"] if kind == "cut" else ["pg"])
