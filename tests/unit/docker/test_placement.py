"""A service that belongs to other hosts does not start here, and no record stops one that runs already."""

import asyncio
from unittest.mock import patch

import pytest
from msgspec.structs import replace
from tests.histories.test_containers import Link
from tests.unit.docker.server import Server, on_server

from plait.model.compose.applications import ApplicationService, DataCopy, Mode
from plait.model.engines.docker import OVERRIDE_FILE
from plait.model.entities import Host
from plait.store import keys
from plait.store.reads import read_below


def of_service(service: str, *, is_one_off: bool = False, files: str = "compose.yaml") -> dict[str, str]:
    labels = {"project": "shop", "service": service, "oneoff": str(is_one_off), "project.config_files": files}
    return {f"com.docker.compose.{name}": value for name, value in labels.items()}


async def place(server: Server, *hosts: str) -> None:
    """Place the service db. The service web is on this host, and job is not placed."""
    for host in {*hosts} - {
        host.name for host in await read_below(server.intent.store, Host, keys.INVENTORY)
    }:
        await server.intent.hosts.create(host)
    placed = {"db": hosts, "web": ("h1",), "job": ()}
    services = [ApplicationService(name=name, hosts=at) for name, at in placed.items()]
    await server.intent.applications.change("shop", lambda before: before.with_services(services))
    await server.settle()


async def note_move(server: Server, *services: str, placed_in: str = "default") -> None:
    await server.call(
        "moved", {"project": "shop", "folder": "/srv/shop", "services": services, "placed_in": placed_in}
    )


@pytest.mark.parametrize("has_store", [True, False])
@on_server
async def test_another_hosts_service_does_not_start(server, has_store):
    await server.add_network("back", "10.1.0.0/27")
    await place(server, "h2")
    if not has_store:
        server.agent.link.lose()
    db = await server.run("db", "back", labels=of_service("db"))
    assert db.state == "created"
    assert "shop/db belongs to h2, not to h1" in db.error


@pytest.mark.parametrize(("version", "has_events"), [(28, True), (29, True), (29, False)])
@on_server
async def test_a_refused_service_keeps_its_network_and_is_refused_again(server, version, has_events):
    server.docker.version = version
    await server.add_network("back", "10.1.0.0/27")
    await place(server, "h2")
    server.agent.plugin.parts.inventory.has_started = has_events
    db = await server.run("db", "back", labels=of_service("db"))
    await server.docker.start(db)
    assert (db.state, db.networks) == ("created", ("back",))
    assert (await server.run("web", "back", labels=of_service("web"))).state == "running"


@pytest.mark.parametrize(
    "labels", [of_service("web"), of_service("job"), of_service("db", is_one_off=True), {}]
)
@on_server
async def test_all_other_containers_start_beside_a_refused_one(server, labels):
    await server.add_network("back", "10.1.0.0/27")
    await place(server, "h2")
    server.docker.create("db", of_service("db"), ("back",))
    assert (await server.run("other", "back", labels=labels)).state == "running"
    assert server.status() == "ok"


@pytest.mark.parametrize(
    ("mode", "more", "state"),
    [
        (Mode.JOB, {}, "created"),
        (Mode.OPTIONAL, {}, "running"),
        (Mode.OPTIONAL, {"com.docker.compose.image": "a service's image has Docker's label"}, "created"),
    ],
)
@on_server
async def test_docker_runs_another_hosts_job_only_if_that_needs_no_host(server, mode, more, state):
    await server.add_network("back", "10.1.0.0/27")
    await place(server, "h2")
    job = ApplicationService(name="db", hosts=("h2",), mode=mode)
    await server.intent.applications.change("shop", lambda before: before.with_services([job]))
    await server.settle()
    run = await server.run("run", "back", labels=of_service("db") | {"com.docker.job.id": "1"} | more)
    assert run.state == state
    assert state == "created" or server.status() == "ok"


@pytest.mark.parametrize(
    ("mode", "has_data", "network", "state"),
    [
        (Mode.OPTIONAL, True, "back", "created"),
        (Mode.JOB, False, "plain", "exited"),
        (Mode.OPTIONAL, False, "plain", "running"),
    ],
)
@on_server
async def test_another_hosts_job_is_stopped_outside_plait_and_refused_for_its_data_in_a_profile(
    server, mode, has_data, network, state
):
    await server.add_network("back", "10.1.0.0/27")
    await server.docker.add_network("plain", "172.20.0.0/27")
    await note_move(server)
    await place(server, "h2")
    job = ApplicationService(name="db", hosts=("h2",), mode=mode)
    copies = (DataCopy(service="db", host="h2", machine_id="", paths=("/dumps",)),) * has_data
    await server.intent.applications.change(
        "shop", lambda before: replace(before, services=(job,), data_copies=copies)
    )
    await server.settle()
    run = await server.run("run", network, labels=of_service("db") | {"com.docker.job.id": "1"})
    assert run.state == state
    assert state == "created" or server.status() == "ok"


@pytest.mark.parametrize("version", [28, 29])
@on_server
async def test_a_dockerd_that_boots_is_not_awaited_like_a_busy_one(server, version):
    server.docker.version = version
    await server.add_network("back", "10.1.0.0/27")
    await place(server, "h2")
    web = await server.run("web", "back", labels=of_service("web"))
    server.docker.crash()
    await server.settle(5)
    assert web.state == "running"


@pytest.mark.parametrize("network", ["back", "plain"])
@on_server
async def test_the_store_is_read_again_before_a_refusal(server, network):
    watch, is_delivering = Link.watch, asyncio.Event()

    async def late_watch(link, prefix, after):
        async for batch in watch(link, prefix, after):
            await is_delivering.wait()
            yield batch

    with patch.object(Link, "watch", late_watch):
        is_delivering.set()
        await server.add_network("back", "10.1.0.0/27")
        await server.docker.add_network("plain", "172.20.0.0/27")
        await note_move(server)
        await place(server, "h2")
        is_delivering.clear()
        await place(server, "h1")
        assert (await server.run("db", network, labels=of_service("db"))).state == "running"
        assert server.docker.changes == []


@on_server
async def test_a_start_that_the_driver_has_not_seen_is_stopped_and_reported(server):
    await server.docker.add_network("plain", "172.20.0.0/27")
    await note_move(server)
    await place(server, "h2")
    db = await server.run("db", "plain", labels=of_service("db"))
    assert db.state == "exited"
    assert "was stopped" in server.status()
    await server.docker.stop(db, remove=True)
    await server.settle()
    assert server.status() == "ok"


@on_server
async def test_a_project_of_the_same_name_that_was_never_moved_is_left_alone(server):
    await server.add_network("back", "10.1.0.0/27")
    await server.docker.add_network("plain", "172.20.0.0/27")
    await place(server, "h2")
    assert (await server.run("db", "plain", labels=of_service("db"))).state == "running"


@on_server
async def test_an_old_backup_stops_no_running_container(server):
    await server.add_network("back", "10.1.0.0/27")
    await server.add_network("front", "10.2.0.0/27")
    await place(server, "h1")
    db = await server.run("db", "back", labels=of_service("db"))
    await place(server, "h2")
    assert "runs here" in server.status()
    server.restart_agent()
    await server.settle(5)
    await server.docker.connect(db, "front")
    assert (db.state, db.networks) == ("running", ("back", "front"))


@on_server
async def test_a_service_that_an_earlier_version_has_moved_here_is_placed_here_and_not_stopped(server):
    await server.add_network("back", "10.1.0.0/27")
    await place(server, "h2")
    await note_move(server, "db", placed_in="")
    assert "belongs to h2" in (await server.run("by-hand", "back", labels=of_service("db"))).error
    db = await server.run(
        "db", "back", labels=of_service("db", files=f"compose.yaml,/srv/shop/{OVERRIDE_FILE}")
    )
    assert db.state == "running"
    assert (await server.intent.applications.get("shop")).service_named("db").hosts == ("h1", "h2")


@pytest.mark.parametrize(("network", "is_reported"), [("back", False), ("plain", True)])
@on_server
async def test_a_service_that_is_back_on_a_bridge_without_its_override_file_is_reported(
    server, network, is_reported
):
    await server.add_network("back", "10.1.0.0/27")
    await server.docker.add_network("plain", "172.20.0.0/27")
    await place(server, "h1")
    await note_move(server, "db")
    await server.run("db", network, labels=of_service("db"))
    assert (f"without {OVERRIDE_FILE}" in server.status()) == is_reported


@on_server
async def test_an_earlier_move_places_no_service_here_that_its_override_file_has_not_started(server):
    await server.add_network("back", "10.1.0.0/27")
    await place(server, "h2")
    overridden = of_service("db", files=OVERRIDE_FILE)
    server.docker.create("by-hand", of_service("db"), ("back",))
    server.docker.create("disabled", overridden, ("none",))
    server.docker.create("of-blog", overridden | {"com.docker.compose.project": "blog"}, ("back",))
    await note_move(server, "db", "web", placed_in="")
    await server.run("web", "back", labels=of_service("web", files=OVERRIDE_FILE))
    assert (await server.intent.applications.get("shop")).service_named("db").hosts == ("h2",)


@on_server
async def test_a_service_that_ended_with_its_host_is_reported_after_the_reboot(server):
    await server.docker.add_network("bridge", "172.17.0.0/16")
    await server.add_network("back", "10.1.0.0/27")
    await place(server, "h1")
    db = await server.run("db", "back", labels=of_service("db"))
    await server.settle(30)
    server.agent.kill()
    db.state, db.endpoints = "exited", {}
    await server.docker.remove_network("bridge")
    await server.docker.add_network("bridge", "172.17.0.0/16")
    server.start_agent()
    await server.settle(30)
    assert "it ended with Docker or its host" in server.status()
