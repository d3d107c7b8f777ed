"""After its adoption, a network ends and changes as its user says, or the status names the difference."""

import asyncio
import json
import random
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

import msgspec
import pytest
from msgspec.structs import replace
from tests.histories.dockerd import Refused
from tests.support.tiers import sized
from tests.unit.docker.adoption.test_keeper import BRIDGE, PREFIX, adoption, driver, records, shop
from tests.unit.docker.server import Server, on_server

from plait.agent.api.calls import NotNow
from plait.docker.adoption import adopting, definitions, facts, updating, uses
from plait.docker.adoption.fingerprints import ProjectFiles
from plait.docker.adoption.planner import deleting
from plait.docker.adoption.project_planner import ProjectPlanner
from plait.docker.adoption.records import RESERVATION, ProjectSource
from plait.docker.compose.client import Compose
from plait.frontends.engines.labels import parse_port
from plait.intent import PortSpec, ServiceSpec
from plait.intent.cluster.docker import write_docker
from plait.model.checks import Invalid
from plait.model.compose.applications import ApplicationService
from plait.model.engines.docker import COMPOSE_PROJECT, AddressPool, DockerNetwork, MovedProject
from plait.model.security.policy import Direction
from plait.net.docker.engine import DockerEngine
from plait.store import keys

OTHER = "172.21.0.0/27"
COMPOSED = replace(BRIDGE, labels={COMPOSE_PROJECT: "shop", "com.docker.compose.network": "default"})
ROUTED = {"traefik.enable": "true", "traefik.http.routers.wiki.rule": "Host(`wiki`)"}


@pytest.fixture(autouse=True)
def without_threads(monkeypatch):
    async def at_once(work, *arguments):
        return work(*arguments)

    # The files of `Project` are as `docker compose config` prints them.
    script = 'for word; do case $word in --file=*) exec cat "${word#*=}";; esac; done'
    monkeypatch.setattr(updating, "find_compose", lambda folder: Compose(("sh", "-c", script, "-"), folder))
    monkeypatch.setattr(adopting, "asyncio", SimpleNamespace(to_thread=at_once))
    monkeypatch.setattr(adopting, "_with_kernel", lambda plan, *_, **__: asyncio.sleep(0, plan))
    monkeypatch.setattr(definitions, "to_its_end", at_once)
    monkeypatch.setattr(definitions.dockerd, "of_host", lambda: None)


def engine() -> DockerEngine:
    return DockerEngine.at("docker.sock")


async def codes(server: Server) -> set[str]:
    await server.settle(4)
    return {problem.code for problem in server.agent.engine.faults.reported}


async def read_server(server: Server) -> facts.Server:
    networks = await engine().networks_by_name()
    networks.pop(RESERVATION, None)
    containers = await engine().inspect()
    return facts.Server(host="h1", networks=networks, containers=containers, adoptions=await records(server))


async def adopt(server: Server, *, update: bool = False) -> None:
    """Do what the command does, without the checks of the kernel."""
    planner = ProjectPlanner(await read_server(server), await facts.read_cluster(server.intent.store))

    async def ask_agent(_, name, **request):
        return msgspec.to_builtins(await server.call(name, request))

    with patch.multiple(adopting, ask_agent=ask_agent, read_server=lambda *_, **__: read_server(server)):
        if update:
            plan = await adopting.plan_update("", server.intent.store, ["shop"])
        else:
            planner.adopt(facts.Selection())
            plan = planner.plan
        await adopting.carry_out("", plan, say=print)
    await server.settle()


async def prune(server: Server) -> None:
    for id in list(server.docker.networks.values()):
        for name in [name for name, present in server.docker.networks.items() if present == id]:
            with suppress(Refused):
                await server.docker.remove_network(name)


class Project:
    """Compose, for one service in one network. It leaves a network that lacks its label."""

    def __init__(self, server: Server, folder: Path, **labels: str) -> None:
        self.server, self.file = server, folder / "compose.yaml"
        own = {"project": "shop", "service": "web", "oneoff": "False", "project.working_dir": str(folder)}
        own["project.config_files"] = str(self.file)
        self.labels = labels | {f"com.docker.compose.{key}": value for key, value in own.items()}
        self.edit()

    def edit(self, *, internal: bool = False, subnet: str = PREFIX) -> None:
        self.bridge = replace(COMPOSED, is_internal=internal, pools=(AddressPool(subnet),))
        network = {"name": "shop", "internal": internal, "ipam": {"config": [{"subnet": subnet}]}}
        self.file.write_text(json.dumps({"name": "shop", "networks": {"default": network}}))

    def is_in_force(self) -> bool:
        shown = self.server.docker.definitions["shop"]
        has = shown["Internal"], [pool["Subnet"] for pool in shown["IPAM"]["Config"]]
        return has == (self.bridge.is_internal, self.bridge.prefixes)

    async def up(self) -> None:
        docker = self.server.docker
        if self._owns_network() and not self.is_in_force():
            await self.down()
        if "shop" not in docker.networks:
            await engine().create_network(self.bridge, allocator="default")
        if not docker.containers:
            await self.server.run("shop-web-1", "shop", labels=self.labels, Aliases=["web"])
        await asyncio.gather(*map(docker.start, docker.containers.values()))

    async def stop(self, *, remove: bool = False) -> None:
        for container in list(self.server.docker.containers.values()):
            await self.server.docker.stop(container, remove=remove)

    async def down(self) -> None:
        await self.stop(remove=True)
        if self._owns_network():
            await self.server.docker.remove_network("shop")

    def _owns_network(self) -> bool:
        return COMPOSE_PROJECT in self.server.docker.definitions.get("shop", {}).get("Labels", ())


async def adopted_project(server: Server, folder: Path, **labels: str) -> Project:
    project = Project(server, folder, **labels)
    await project.up()
    await adopt(server)
    return project


# -- removal


@on_server
async def test_an_unused_network_is_gone_with_its_subnet_when_its_removal_returns(server, tmp_path):
    project = await adopted_project(server, tmp_path, **{"plait.service": "web:80"})
    await project.down()
    await server.docker.remove_network("shop")
    assert (server.docker.networks, await server.intent.networks.list()) == ({}, [])
    assert (await codes(server), await records(server), server.docker.networks) == (set(), {}, {})
    assert not any(notes for topic, notes in server.site.own.records._notes.items() if "adopted" in topic)


@on_server
async def test_a_network_whose_containers_this_version_has_not_seen_outlasts_a_prune(server, tmp_path):
    project = await adopted_project(server, tmp_path)
    await project.down()
    await server.settle()
    server.site.own.records.note(uses._NOTES, "shop", None)
    await server.settle()
    server.restart_agent()
    await server.settle()
    await prune(server)
    assert "may have had" in (await records(server))["shop"].restored_for
    await project.up()
    await project.down()
    await prune(server)
    assert await records(server) == {}


@on_server
async def test_a_pruned_reservation_is_back_when_the_prune_returns(server):
    await shop(server)
    await adopt(server)
    await prune(server)
    assert server.docker.allocated() == {PREFIX}


async def add_use(server: Server, use: str) -> None:
    intent = server.intent
    match use.split()[0]:
        case "container":
            server.docker.create("job", {}, ("shop",))
        case "host":
            network = await intent.networks.get("shop")
            await write_docker(intent.store, DockerNetwork(host="h2", id="a" * 64, network=network.id))
        case "security":
            await intent.groups.create("db", containers=["shop/db"])
        case "a":
            await intent.rules.add((await intent.groups.create("db")).id, Direction.INGRESS, cidr=PREFIX)
        case "service":
            await intent.services.create(ServiceSpec(name="api", network="shop", ports=[parse_port("80")]))
        case "application":
            placed = (ApplicationService(name="web", hosts=("h1",)),)
            await intent.applications.change("shop", lambda blank: replace(blank, services=placed))
        case "port":
            await intent.ports.create(PortSpec(name="vm", network="shop"))
        case "router":
            await intent.routers.create("core")
            await intent.interfaces.add("core", (await intent.subnets.list("shop"))[0].id)
        case "its" if "sharing" in use:
            await intent.networks.share("shop", ["65000:1"])
        case "its" if "internal" in use:
            await intent.networks.set("shop", is_internal=True)
        case "its":
            await intent.networks.set("shop", enabled=False)
        case _:
            server.agent.link.lose()


@pytest.mark.parametrize(
    "use",
    [
        *("container 'job'", "host h2", "security group 'db'", "a rule of security group 'db'"),
        *("service 'api'", "application 'shop'", "port 'vm'", "router 'core'", "any use"),
        *("its setting 'disabled'", "its setting 'internal'", "its sharing"),
    ],
)
@on_server
async def test_a_used_network_is_back_when_its_removal_returns_and_one_command_deletes_it(server, use):
    await server.call("adopt", adoption(COMPOSED, former=None))
    await add_use(server, use)
    await server.docker.remove_network("shop")
    assert driver(server) == "plait"
    await server.settle(4)
    assert f"restored it for {use}" in server.status()
    assert "'plait docker adopt --delete shop'" in server.status()
    await server.call("delete-adopted", {"network": "shop"})
    server.agent.link.find()
    await server.settle(15)
    assert (server.docker.networks, await codes(server)) == ({}, set())
    assert bool(await server.intent.networks.list()) == (use in ("host h2", "port 'vm'"))


@pytest.mark.parametrize("labels", [{"plait.groups": "db"}, {"plait.domains": "example.com"}])
@on_server
async def test_a_container_with_rules_gets_no_bridge_after_down_and_a_prune(server, tmp_path, labels):
    await server.intent.groups.create("db")
    project = await adopted_project(server, tmp_path, **labels)
    await project.down()
    await server.settle()
    for group in await server.intent.groups.list():
        if group.name.startswith("plait-domains"):
            await server.intent.groups.delete(group.id)
    server.restart_agent()
    await server.settle()
    await prune(server)
    await project.up()
    assert (driver(server), await codes(server)) == ("plait", set())


@on_server
async def test_a_network_with_a_running_container_is_not_deleted(server):
    await shop(server)
    with pytest.raises(Invalid, match="is not adopted"):
        deleting(await read_server(server), ["shop"])
    await adopt(server)
    with pytest.raises(Invalid, match="'web' runs in"):
        deleting(await read_server(server), ["shop"]).check()
    with pytest.raises(NotNow, match="stays, because"):
        await server.call("delete-adopted", {"network": "shop"})
    assert [*await records(server)] == ["shop"]


@pytest.mark.ci
@on_server
async def test_previews_in_turn_leave_nothing_behind(server, tmp_path):
    stored = []
    for _ in range(8):
        await (await adopted_project(server, tmp_path)).down()
        await prune(server)
        assert server.docker.networks == {}
        await asyncio.sleep(5)  # The list of containers follows within this time.
        stored.append({*(await server.intent.store.snapshot(keys.ROOT)).items})
    assert stored[0] == stored[-1]


@on_server
async def test_the_groups_of_running_containers_count_after_the_loss_of_the_disk(server, tmp_path):
    await server.intent.groups.create("db")
    project = await adopted_project(server, tmp_path, **{"plait.groups": "db"})
    server.disk.synced = {}
    server.restart_agent()
    await server.settle(5)
    await project.down()
    await prune(server)
    assert driver(server) == "plait"


# -- changes


@pytest.mark.parametrize("internal", [False, True])
@on_server
async def test_a_release_in_a_new_folder_is_compared_while_an_older_container_stays(
    server, tmp_path, internal
):
    await adopted_project(server, tmp_path)
    (tmp_path / "next").mkdir()
    (release := Project(server, tmp_path / "next")).edit(internal=internal)
    await server.run("shop-web-2", "shop", labels=release.labels)
    assert await codes(server) == ({"adopted-network-outdated"} if internal else set())


@on_server
async def test_an_update_changes_nothing_by_a_variable_that_only_a_deployment_may_have(server, tmp_path):
    project = await adopted_project(server, tmp_path)
    project.file.write_text(project.file.read_text().replace("false", 'true, "x-by": "$OF_THE_SHELL"'))
    with pytest.raises(Invalid, match="depends on OF_THE_SHELL"):
        await adopt(server, update=True)
    assert await codes(server) == {"adopted-network-outdated"}


@on_server
async def test_an_update_opens_a_network_whose_files_were_never_seen_to_close_it(server, tmp_path):
    project = Project(server, tmp_path)
    project.edit(internal=True)
    await project.up()
    project.edit()
    await adopt(server)
    await adopt(server, update=True)
    assert (project.is_in_force(), await codes(server)) == (True, set())


@pytest.mark.parametrize("change", [{"internal": True}, {"subnet": OTHER}])
@pytest.mark.parametrize("is_down", [False, True])
@on_server
async def test_a_change_in_the_files_is_a_fault_until_one_command_applies_it(
    server, tmp_path, change, is_down
):
    project = await adopted_project(server, tmp_path)
    if is_down:
        await project.down()
    usual = {"adopted-network-empty"} if is_down else set()
    assert await codes(server) == usual
    for settings in (change, {}):
        project.edit(**settings)
        assert await codes(server) == usual | {"adopted-network-outdated"}
        server.restart_agent()
        assert await codes(server) == usual | {"adopted-network-outdated"}
        await adopt(server, update=True)
        assert (driver(server), project.is_in_force(), await codes(server)) == ("plait", True, usual)


@on_server
async def test_a_setting_that_the_files_have_given_to_the_bridge_ends_with_them(server, tmp_path):
    project = Project(server, tmp_path)
    project.edit(internal=True)
    await project.up()
    await adopt(server)
    project.edit()
    await adopt(server, update=True)
    assert project.is_in_force()


@on_server
async def test_files_that_cannot_be_read_are_named_until_a_move_has_others(server, tmp_path):
    project = await adopted_project(server, tmp_path)
    project.file.unlink()
    assert await codes(server) == {"adopted-files-unread"}
    with pytest.raises(Invalid, match="No such file"):
        await adopt(server, update=True)
    await server.call("moved", MovedProject("shop", str(tmp_path / "next"), (), "default"))
    assert await codes(server) == set()
    (tmp_path / "next").mkdir()
    moved = Project(server, tmp_path / "next")
    source = ProjectSource(project="", folder=str(moved.file.parent), files=(str(moved.file),))
    await server.call("adopted-files-read", updating.as_read(COMPOSED, ProjectFiles(Path("/"), source)))
    assert await codes(server) == set()
    moved.edit(internal=True)
    assert await codes(server) == {"adopted-network-outdated"}


@on_server
async def test_an_edit_from_before_the_upgrade_is_named_until_an_update(server, tmp_path):
    project = await adopted_project(server, tmp_path)
    await server.settle(4)
    of_release = ProjectSource(project="shop", folder=str(tmp_path), files=(str(project.file),))
    server.site.own.records.note(definitions._NOTES, "shop", of_release)
    project.edit(internal=True)
    await server.settle()
    server.restart_agent()
    assert await codes(server) == {"adopted-files-uncompared"}
    await adopt(server, update=True)
    assert (project.is_in_force(), await codes(server)) == (True, set())


@pytest.mark.parametrize("change", [{}, {"internal": True}, {"subnet": OTHER}])
@on_server
async def test_a_network_that_has_returned_as_a_bridge_is_adopted_as_that_is(server, tmp_path, change):
    project = await adopted_project(server, tmp_path)
    (before,) = await server.intent.networks.list()
    await project.down()
    await server.settle()
    server.agent.kill()
    for of_networks in (server.docker.networks, server.docker.definitions, server.docker.pools):
        of_networks.clear()
    project.edit(**change)
    await project.up()
    server.start_agent()
    assert "adoption-lost" in await codes(server)
    await adopt(server)
    (after,) = await server.intent.networks.list()
    assert (driver(server), project.is_in_force(), await codes(server)) == ("plait", True, set())
    assert (after.name, after.id == before.id) == ("shop", not change)


@pytest.mark.ci
@pytest.mark.parametrize("seed", range(sized(100, quick=8)))
@on_server
async def test_a_history_ends_as_on_a_bridge_or_with_a_fault_that_names_the_difference(
    server, tmp_path, seed
):
    chance, has_rules = random.Random(seed), seed % 2
    if has_rules:
        await server.intent.groups.create("web", containers=["shop/web"])
    project = await adopted_project(server, tmp_path)
    for step in chance.choices(
        ("up", "up", "down", "stop", "edit", "prune", "agent", "docker", "adopt"), k=12
    ):
        was_empty = not server.docker.containers
        match step:
            case "edit":
                project.edit(internal=chance.random() < 0.5, subnet=chance.choice((PREFIX, OTHER)))
                await project.up()
            case "prune":
                await prune(server)
            case "agent":
                server.restart_agent()
            case "docker":
                server.docker.crash()
            case "adopt":
                await adopt(server, update="--update" in server.status())
            case _:
                await getattr(project, step)()
        named = await codes(server)
        if has_rules:
            assert driver(server) == "plait"
        elif step == "prune" and was_empty:
            assert (server.docker.networks, await server.intent.networks.list()) == ({}, [])
        if "shop" not in server.docker.networks:
            assert not named
            continue
        assert ("adopted-network-outdated" in named) != project.is_in_force()
        if not server.docker.containers:
            assert named & {"adopted-network-empty", "adopted-network-restored"}
        if step in ("up", "edit"):
            assert named <= {"adopted-network-outdated"}
            assert [container.state for container in server.docker.containers.values()] == ["running"]


# -- lasting conditions


@pytest.mark.parametrize("has_rules", [False, True])
@on_server
async def test_a_container_whose_aliases_a_tool_has_dropped_is_named_until_it_is_recreated(
    server, tmp_path, has_rules
):
    if has_rules:
        await server.intent.groups.create("web", containers=["shop/web"])
    project = await adopted_project(server, tmp_path)
    (id,) = server.docker.containers
    await engine().disconnect("shop", id)
    assert "container-aliases-lost" not in await codes(server)
    await engine().remove_network("shop")
    if not has_rules:
        await server.docker.add_network("shop", OTHER)
        await engine().connect("shop", id)
    await server.settle()
    server.restart_agent()
    await server.settle(4)
    assert "'shop-web-1' has lost its aliases in network 'shop' ('web')" in server.status()
    await project.down()
    await project.up()
    assert await codes(server) == set()


@on_server
async def test_a_later_container_that_needs_dockers_ports_is_named_while_it_runs(server):
    await shop(server)
    edge = server.docker.create("edge", {}, ("shop",))
    edge.config = {"Image": "traefik:v3"}
    await server.docker.start(edge)
    await adopt(server)
    await server.run(
        "blog", "shop", labels=ROUTED | {"traefik.http.services.a.loadbalancer.server.port": "80"}
    )
    assert await codes(server) == set()
    for labels, code in ((ROUTED, "traefik-port-unshown"), ({}, "container-ports-unshown")):
        wiki = await server.run("wiki", "shop", labels=labels)
        assert await codes(server) == {code}
        assert "services.wiki.loadbalancer.server.port=80" in server.status()
        await server.docker.stop(wiki, remove=True)
    assert await codes(server) == set()
