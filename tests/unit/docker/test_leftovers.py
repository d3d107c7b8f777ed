"""An endpoint or a network is removed without a call only when Docker has lost it for certain."""

from unittest.mock import patch

import msgspec
import pytest
from tests.unit.docker.server import Server, on_server

from plait.docker.driver.protocol import MAC, Interface
from plait.docker.driver.starting import StartingContainers
from plait.intent import egress

FIXED = {"IPAMConfig": {"IPv4Address": "10.1.0.9"}}
OWN_MAC = "02:00:00:00:00:09"


async def ports(server: Server) -> set[str]:
    await server.settle(5)
    return {port.name for port in await server.intent.ports.list()}


@on_server
async def test_an_endpoint_that_its_container_has_lost_is_removed_while_another_container_hangs(server):
    await server.add_network("back", "10.1.0.0/27")
    ended, hung = await server.run("ended", "back"), await server.run("hung", "back")
    await server.agent.own.sync()
    server.docker.hang(hung)
    ended.state, ended.endpoints = "exited", {}
    server.restart_agent()
    assert await ports(server) == {"hung"}


async def holder(server: Server):
    """Run a container with all that an endpoint holds alone, beside one whose inspection hangs."""
    await egress.enable_host_uplink(server.intent.store)
    await server.add_network("back", "10.1.0.0/27")
    server.docker.macs["web"] = OWN_MAC
    web = server.docker.create("web", {"plait.publish": "8081:80"}, ("back",), 8080)
    web.settings["back"] = FIXED
    await server.docker.start(web)
    server.docker.hang(await server.run("hung", "back"))
    await server.agent.own.sync()
    return web


async def restart_agent(server: Server, *, remembers: bool = True) -> None:
    if not remembers:
        server.disk.synced = {}
    server.restart_agent()
    await server.agent.remembered


@pytest.mark.parametrize("remembers", [True, False])
@pytest.mark.parametrize("is_recreated", [True, False])
@on_server
async def test_a_start_takes_over_all_that_a_dead_endpoint_holds(server, is_recreated, remembers):
    web = await holder(server)
    web.state, web.endpoints = "exited", {}
    if is_recreated:
        del server.docker.containers[web.id]
        web = server.docker.create("web", web.labels, ("back",), 8080)
        web.settings["back"] = FIXED
    await restart_agent(server, remembers=remembers)
    await server.docker.start(web)
    assert (web.error, await ports(server)) == ("", {"web", "hung"})
    port = await server.intent.ports.get("web")
    assert (port.mac, port.ips) == (OWN_MAC, ("10.1.0.9",))
    assert {at.number: at.port for at in await server.intent.published.list()} == {
        8080: port.id,
        8081: port.id,
    }


@on_server
async def test_a_start_takes_over_from_a_dead_endpoint_while_docker_answers_no_request(server):
    web = await holder(server)
    web.state, web.endpoints = "exited", {}
    server.docker.has_booted.clear()
    await restart_agent(server)
    await server.docker.start(web)
    assert web.error == ""


@pytest.mark.parametrize("state", ["running", "starting", "starting while Docker is silent"])
@pytest.mark.parametrize("claim", ["8080", "10.1.0.9", OWN_MAC])
@on_server
async def test_a_live_endpoint_loses_nothing_to_a_newcomer(server, claim, state):
    """Before Docker 28, the interface of a container that is starting stays on the host for a while."""
    web = await holder(server)
    if state != "running":
        server.docker.hang(web)
        web.state = "created"
    if "silent" in state:
        server.docker.has_booted.clear()
    await restart_agent(server, remembers=state == "running")
    new = server.docker.create("new", {}, ("back",), 8080 if claim == "8080" else 0)
    new.settings["back"] = FIXED if claim == "10.1.0.9" else {}
    server.docker.macs["new"] = OWN_MAC if claim == OWN_MAC else ""
    await server.docker.start(new)
    assert claim in new.error
    assert await ports(server) == {"web", "hung"}


@on_server
async def test_an_endpoint_that_joins_while_its_network_s_list_is_under_way_stays(server):
    """Before Docker 28, the interfaces of both containers stay on the host until these run."""
    docker = server.docker
    await server.add_network("back", "10.1.0.0/27")
    docker.hang(first := await server.run("first", "back"))
    first.state = "created"
    wanted = {"PoolID": docker.pools["back"], "Address": "10.1.0.20", "Options": {MAC: OWN_MAC}}
    interface = {"Address": (await docker.call("RequestAddress", **wanted))["Address"], "MacAddress": OWN_MAC}
    about = {"NetworkID": docker.networks["back"], "EndpointID": docker.new_id()}
    await server.agent.own.sync()
    list_now, endpoints = StartingContainers.endpoints, []

    async def slow_list(self, network):
        listed = await list_now(self, network)
        if not endpoints:
            endpoints.append(about["EndpointID"])
            await create_and_join()
        return listed

    async def create_and_join():
        await server.agent.plugin.parts.endpoints.create(
            *about.values(), msgspec.convert(interface, Interface)
        )
        docker.connecting[about["EndpointID"]] = "second"
        await docker.call("Join", **about, SandboxKey="/run/docker/netns/second")

    with patch.object(StartingContainers, "endpoints", slow_list):
        await restart_agent(server, remembers=False)
        await server.settle(20)
    assert endpoints
    assert "10.1.0.20" in {ip for port in await server.intent.ports.list() for ip in port.ips}


@pytest.mark.parametrize(("network", "stays"), [("back", False), ("front", True)])
@on_server
async def test_an_endpoint_that_has_not_joined_yields_only_to_a_start_in_its_network(server, network, stays):
    await holder(server)
    await server.add_network("front", "10.2.0.0/27")

    async def request(mac: str) -> None:
        pool = server.docker.pools["back"]
        await server.docker.call("RequestAddress", PoolID=pool, Address="10.1.0.20", Options={MAC: mac})

    await request("02:00:00:00:00:20")
    await server.agent.own.sync()
    await restart_agent(server)
    before = (await server.agent.plugin.parts.endpoints.keys(), await ports(server))
    await request("02:00:00:00:00:20")  # Its own next call.
    assert (set(await server.agent.plugin.parts.endpoints.keys()), await ports(server)) == (
        set(before[0]),
        before[1],
    )
    await server.run("new", network)
    assert ("10.1.0.20" in {ip for port in await server.intent.ports.list() for ip in port.ips}) == stays


@on_server
async def test_an_endpoint_whose_namespace_lingers_stays_until_all_containers_are_inspected(server):
    await server.add_network("back", "10.1.0.0/27")
    gone, hung = await server.run("gone", "back"), await server.run("hung", "back")
    server.docker.hang(hung)
    del server.docker.containers[gone.id]
    server.docker.plugged = lambda: {gone.endpoints["back"]["SrcName"], hung.endpoints["back"]["SrcName"]}
    server.disk.synced = {}
    server.restart_agent()
    assert await ports(server) == {"gone", "hung"}
    server.docker.release()
    assert await ports(server) == {"hung"}


@on_server
async def test_a_network_that_docker_lacks_is_removed_unless_docker_may_still_be_creating_it(server):
    server.docker.has_booted.clear()
    network = await server.add_network("back", "10.1.0.0/27")
    del server.docker.definitions["back"]
    server.docker.has_booted.set()
    await server.settle()
    assert await server.intent.networks.list() == [network]
    server.docker.crash()
    await server.settle(5)
    assert await server.intent.networks.list() == []
