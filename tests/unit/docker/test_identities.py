"""Images' labels and Compose's hooks, from a container's first packet on."""

import asyncio

import msgspec
import pytest
from msgspec.structs import replace
from tests.unit.docker.server import Server, on_server
from tests.unit.docker.test_placement import note_move, place
from tests.unit.frontends.test_identity import API, BUILT, NOTICE, REFUSE, TRUST, compose

from plait.docker.swarm.catalog import SERVICE_ID, Catalog, SwarmService
from plait.frontends.engines.labels import ContainerSettings, ImageLabel
from plait.model.engines.docker import IMAGE_NOTES
from plait.model.entities import Port
from plait.model.security.policy import CLOSED
from plait.model.view.records import Change, SparedPorts
from plait.store import keys
from plait.store.api import Put

EVIL = {"plait.groups": "app", "plait.routes": "0.0.0.0/0"}


class Host:
    """A server with the network `back`. `first`: each container's groups at its first packet."""

    def __init__(self, server: Server) -> None:
        self.server, self.docker, self.first = server, server.docker, {}
        self.docker.on_running = lambda container: self.first.update({container.name: self.groups(container)})

    async def set_up(self, policy=None, root=None) -> "Host":
        self.docker.root = root and str(root)
        await self.server.intent.groups.create("app")
        await self.server.intent.groups.create("of-api", containers=["shop/api"])
        await self.server.settle()
        await self.server.add_network("back", "10.1.0.0/27")
        await self.restart(policy)
        return self

    async def restart(self, policy=None, *, is_upgrade: bool = False) -> None:
        """Without a policy, the agent has the default. Before an upgrade, its files are as 0.5.0's."""
        self.server.options = {"image_labels": policy} if policy else {}
        await self.server.settle()
        records, spared = self.server.agent.own.records, self.server.agent.engine.view.get(SparedPorts, "")
        for id, noted in records.notes(IMAGE_NOTES, dict[str, str]).items() if is_upgrade else ():
            records.note(
                IMAGE_NOTES, id, {name: noted[name] for name in noted if name.startswith(("plait", "com"))}
            )
        await self.server.agent.own._disk.sync()
        self.server.restart_agent()
        self.server.agent.engine.change([Change(SparedPorts, "", None if is_upgrade else spared)])
        await self.server.settle()

    def problems(self) -> list[str]:
        return [problem.code for problem in self.server.agent.engine.faults.health().problems]

    def has_routes(self, container) -> bool:
        members = (m for one in self.server.agent.plugin._reconciler.containers.values() for m in one.members)
        return any(member.traefik for member in members if member.id == container.id)

    async def run(self, name: str, image: str, own=None, *, hook_of=None):
        container = self.docker.create(name, own or {}, ("back",), image=image)
        if hook_of is not None:
            container.volumes_from, container.settings["back"] = (hook_of.id,), {"Aliases": ["api", "db"]}
        await self.docker.start(container)
        await self.server.settle()
        return container

    def port(self, container) -> Port:
        return self.server.agent.ports()[container.endpoints["back"]["MacAddress"]]

    def groups(self, container) -> set[str]:
        port = self.port(container)
        facts = self.server.agent.plugin._reconciler.facts(port.project, port.network)
        return {group.name for group in facts.groups if group.id in port.groups}

    def notices(self) -> list[str]:
        return [notice.subject for notice in self.server.agent.engine.faults.health().notices]


@pytest.mark.parametrize("policy", [NOTICE, TRUST])
@on_server
async def test_an_image_s_labels_are_in_force_and_are_notices_unless_trusted(server, policy):
    host = await Host(server).set_up(policy)
    image = host.docker.build(EVIL)
    one, two = await host.run("one", image), await host.run("two", image)
    assert host.first["one"] == {"app"}
    assert host.port(one).address_pairs
    assert host.notices() == [f"{image[7:19]} {label}" for label in EVIL if policy is NOTICE]
    assert not server.agent.engine.faults.health().problems
    for container in (one, two):
        await host.docker.stop(container, remove=True)
    await server.settle()
    assert host.notices() == []


@pytest.mark.parametrize("version", [28, 29])
@on_server
async def test_a_refused_image_does_not_start_while_others_do(server, version):
    host = await Host(server).set_up(REFUSE)
    host.docker.version = version
    evil = host.docker.create("evil", {}, ("back",), image=host.docker.build(EVIL))
    good = host.docker.create("good", EVIL, ("back",))
    await server.settle()
    await asyncio.gather(host.docker.start(evil), host.docker.start(good))
    assert "sets the label 'plait.groups'" in evil.error
    assert (evil.networks, host.first) == (("back",), {"good": {"app"}})


@on_server
async def test_the_refusal_closes_a_running_container_and_holds_while_docker_boots(server, tmp_path):
    host = await Host(server).set_up(NOTICE, tmp_path)
    evil = await host.run("evil", host.docker.build(EVIL))
    await host.restart(REFUSE)
    assert CLOSED in host.groups(evil)
    assert not host.port(evil).address_pairs
    assert "image_labels refuses" in server.status()
    host.docker.crash()
    await server.settle(20)
    assert evil.state == "exited"


@pytest.mark.parametrize("policy", [NOTICE, REFUSE])
@on_server
async def test_the_refusal_closes_an_endpoint_that_podman_has_described_earlier(server, policy):
    host = await Host(server).set_up(policy)
    container = await host.run("one", host.docker.build({}))
    reconciler = server.agent.plugin._reconciler
    record = reconciler.record(container.id)
    options = ContainerSettings(groups=("app",), of_image=(ImageLabel("evil", "plait.groups"),))
    await reconciler.put(replace(record, endpoints=(replace(record.endpoints[0], options=options),)))
    assert host.groups(container) == ({CLOSED} if policy is REFUSE else {"app"})
    assert host.notices() == ([] if policy is REFUSE else ["evil plait.groups"])


@on_server
async def test_a_sidecar_s_image_gives_its_owner_nothing_when_refused(server):
    host = await Host(server).set_up(REFUSE)
    owner = await host.run("owner", host.docker.build({}))
    guest = host.docker.create_guest("guest", EVIL, owner)
    guest.image = host.docker.build(EVIL)
    await server.settle()
    assert (host.groups(owner), host.port(owner).address_pairs) == ({CLOSED}, ())


@on_server
async def test_a_label_of_the_moved_compose_file_is_the_operator_s(server):
    host = await Host(server).set_up(REFUSE)
    await note_labels(server, "default")
    image = host.docker.build(EVIL)
    await host.run("api", image, API)
    assert (await host.run("web", image, API | compose(service="web"))).state == "created"
    assert host.first == {"api": {"app", "of-api"}}


@on_server
async def test_an_image_is_read_at_most_once_and_its_removal_changes_nothing(server):
    host = await Host(server).set_up(REFUSE)
    image = host.docker.build({"maintainer": "ana"})
    await host.run("plain", image)
    assert host.docker.asked["image"] == 0
    for name in "abc":
        last = await host.run(name, image, API | {"plait.groups": "app"})
    del host.docker.images[image]
    await host.restart(REFUSE)
    assert (host.docker.asked["image"], host.groups(last), server.status()) == (1, {"app", "of-api"}, "ok")


@on_server
async def test_an_image_of_a_compose_container_has_not_its_identity(server, tmp_path):
    host = await Host(server).set_up(TRUST, tmp_path)
    await place(server, "h2")
    for name, service in (("api", API), ("db", API | compose(service="db"))):
        container = await host.run(name, host.docker.build(service))
        assert (host.first[name], host.groups(container), host.port(container).workload) == (
            set(),
            set(),
            name,
        )


@pytest.mark.parametrize("has_files", [True, False])
@on_server
async def test_a_hook_has_its_service_s_groups_and_none_of_its_clients(server, tmp_path, has_files):
    host = await Host(server).set_up(REFUSE, tmp_path if has_files else None)
    image, own = host.docker.build(BUILT), {"plait.groups": "app", "plait.service": "front:80"}
    api = host.docker.create("shop-api-1", API | own, ("back",), image=image)
    hook = await host.run("hook", image, BUILT, hook_of=api)
    assert host.first["hook"] == ({"app", "of-api"} if has_files else {CLOSED})
    assert host.groups(hook) == {"app", "of-api"}
    assert (host.port(hook).workload, host.port(hook).aliases) == ("shop/api", ("hook",))
    assert (await server.intent.services.list(), server.status()) == ([], "ok")


@pytest.mark.parametrize(("has_files", "state"), [(True, "created"), (False, "exited")])
@on_server
async def test_a_hook_is_refused_on_another_host_than_its_service_s(server, tmp_path, has_files, state):
    host = await Host(server).set_up(NOTICE, tmp_path if has_files else None)
    await note_move(server)
    await place(server, "h2")
    image = host.docker.build({})
    db = host.docker.create("shop-db-1", API | compose(service="db"), ("back",), image=image)
    hook = await host.run("hook", image, BUILT | compose(service="db"), hook_of=db)
    assert hook.state == state
    assert ("shop/db belongs to h2" in hook.error) == has_files


@on_server
async def test_a_refused_container_starts_once_a_move_has_read_its_label(server, tmp_path):
    host = await Host(server).set_up(REFUSE, tmp_path)
    host.docker.version = 29
    api = host.docker.create("api", API, ("back",), image=host.docker.build(EVIL))
    await server.settle()
    await host.docker.start(api)
    assert api.state == "created"
    await note_labels(server, "default")
    await host.docker.start(api)
    assert host.first == {"api": {"app", "of-api"}}


@on_server
async def test_labels_that_precede_the_guard_count_and_place_nothing(server):
    host = await Host(server).set_up(REFUSE)
    await note_labels(server, "")
    assert (await server.call("adopted", {})).image_labels == "refuse"
    files = {"com.docker.compose.project.config_files": "/srv/shop/compose.plait.yaml"}
    await host.run("api", host.docker.build(EVIL), API | files)
    assert host.first == {"api": {"app", "of-api"}}
    assert await server.intent.applications.list() == []


@on_server
async def test_a_refusal_at_a_boot_of_docker_29_leaves_the_container_its_network(server, tmp_path):
    host = await Host(server).set_up(NOTICE, tmp_path)
    host.docker.version = 29
    evil = await host.run("evil", host.docker.build(EVIL))
    await host.restart(REFUSE)
    host.docker.crash()
    await server.settle(20)
    assert (evil.state, evil.networks) == ("exited", ("back",))


@pytest.mark.parametrize("policy", [NOTICE, REFUSE])
@on_server
async def test_a_removed_image_gives_no_service_of_compose_unnoticed(server, tmp_path, policy):
    host = await Host(server).set_up(policy, tmp_path)
    image = host.docker.build(API)
    evil = host.docker.create("evil", {}, ("back",), image=image)
    del host.docker.images[image]
    await host.docker.start(evil)
    await server.settle()
    assert host.first["evil"] == ({CLOSED} if policy is REFUSE else {"of-api"})
    assert host.notices() == [f"{image[7:19]} com.docker.compose.service"]


@on_server
async def test_a_sidecar_of_compose_whose_image_is_removed_closes_nothing(server):
    host = await Host(server).set_up(REFUSE)
    owner = await host.run("owner", host.docker.build({}))
    host.docker.create_guest("guest", API, owner).image = f"sha256:{'d' * 64}"
    await host.restart(REFUSE)
    assert (host.groups(owner), server.status()) == (set(), "ok")


@on_server
async def test_the_label_no_data_is_no_right_and_no_problem(server):
    host = await Host(server).set_up(REFUSE)
    image = host.docker.build({"plait.no-data": "/logs"})
    await host.run("one", image)
    assert host.docker.asked["image"] == 0
    await host.run("api", image, API)
    assert host.first == {"one": set(), "api": {"of-api"}}
    host.docker.on_running = lambda container: None
    await host.docker.add_network("outside", "10.2.0.0/27", "bridge", {})
    await host.docker.start(host.docker.create("other", {}, ("outside",), image=image))
    await server.settle()
    assert server.status() == "ok"


async def note_labels(server: Server, placed_in: str) -> None:
    moved = {"project": "shop", "folder": "/srv/shop", "services": (), "placed_in": placed_in}
    await server.call("moved", moved | {"labels": {"api": EVIL}})


@on_server
async def test_a_task_is_closed_until_the_labels_of_its_service_are_known(server):
    host = Host(server)
    await server.intent.groups.create("app")
    server.docker.new_id = lambda: "n" * 25  # As a swarm's network has.
    await server.add_network("back", "10.1.0.0/27")
    del server.docker.new_id
    task = await server.run("task", "back", labels={SERVICE_ID: "api"})
    assert host.first["task"] == host.groups(task) == {CLOSED}
    assert "could read its service's labels" in server.status()
    catalog = Catalog(id="s1", services={"api": SwarmService(name="api", labels={"plait.groups": "app"})})
    await server.intent.store.commit((), [Put(keys.swarm_catalog("s1"), msgspec.json.encode(catalog))])
    await server.settle()
    assert (host.groups(task), server.status()) == ({"app"}, "ok")
