"""Each gateway of a container publishes its IP version, and a refused connect changes nothing."""

import asyncio
from unittest.mock import patch

import msgspec
import pytest
from tests.histories.dockerd import Refused
from tests.unit.docker.server import Server, on_server

from plait.docker.driver.bindings import bindings_of, candidates
from plait.docker.driver.protocol import PUBLISHED, PortBinding
from plait.intent import Taken, egress
from plait.intent.external.publishing import PortNumber
from plait.model.engines.docker import DockerNetwork
from plait.model.routing.external import Publication
from plait.model.routing.host_uplink import version_of
from plait.net.docker import default_routes
from plait.net.docker.containers import Container

A, B, B6 = "10.1.0.1", "10.2.0.1", "fd00:2::1"
"""The gateways of the networks a and b."""


async def start_web(server: Server, number: int = 8080):
    """Run a container in the IPv4 network a. Network b has both versions, and so has a bridge."""
    await egress.enable_host_uplink(server.intent.store)
    await server.add_network("a", "10.1.0.0/27")
    await server.docker.create_network("b", "10.2.0.0/27", prefix_v6="fd00:2::/64")
    server.docker.definitions["b"] = {
        "Id": server.docker.networks["b"],
        "Name": "b",
        "IPAM": {"Driver": "plait"},
    }
    await server.docker.add_network("six", "10.3.0.0/27")
    server.docker.definitions["six"]["EnableIPv6"] = True
    server.docker.emit("network", "create", server.docker.networks["six"])
    web = server.docker.create("web", {}, ("a",), number)
    web.settings["a"] = {"GwPriority": 1}
    await server.docker.start(web)
    assert await published(server) == {(number, 4): "a", (number, 6): "a"}
    await server.settle()
    return web


async def call(server: Server, web, network: str, name: str, *numbers: int) -> None:
    bindings = [{"Proto": 6, "Port": 80, "HostPort": number} for number in numbers or [web.published]]
    await server.docker.call(name, **web.endpoints[network], Options={PUBLISHED: bindings})


async def published(server: Server) -> dict[tuple[int, int], str]:
    """Return the network to which each number is forwarded, by IP version."""
    intent = server.agent.own.intent("default")
    names = {network.id: network.name for network in await server.intent.networks.list()}
    return {
        (at.public_number, version_of(listener.address)): names[at.port_network]
        for at in await intent.published.list()
        for listener in at.listeners
    }


def refusing(server: Server, network: str):
    """Let the host uplink refuse the ports of one network, after they were stored."""

    async def in_force(ids):
        if network in (await published(server)).values():
            raise Taken("a program has it", "stop that")

    return patch.object(server.site.host_uplink, "in_force", in_force)


@on_server
async def test_a_network_that_becomes_the_ipv6_gateway_takes_only_that_version(server):
    web = await start_web(server)
    await server.docker.connect(web, "b")
    web.endpoints["b"]["IPv6Gateway"], server.docker.routes[web.sandbox] = B6, {4: A, 6: B6}
    await call(server, web, "b", "ProgramExternalConnectivity")
    assert await published(server) == {(8080, 4): "a", (8080, 6): "b"}
    await server.settle()
    assert (await published(server), server.status()) == ({(8080, 4): "a", (8080, 6): "b"}, "ok")
    await server.docker.disconnect(web, "b")
    await server.settle()
    assert (await published(server), server.status()) == ({(8080, 4): "a", (8080, 6): "a"}, "ok")


@on_server
async def test_the_routes_decide_where_docker_ignores_a_priority(server):
    web = await start_web(server)
    await server.docker.connect(web, "b")
    web.endpoints["b"]["IPv6Gateway"], server.docker.routes[web.sandbox] = B6, {4: B, 6: B6}
    await call(server, web, "a", "RevokeExternalConnectivity")
    await call(server, web, "b", "ProgramExternalConnectivity")
    await server.settle()
    assert (await published(server), server.status()) == ({(8080, 4): "b", (8080, 6): "b"}, "ok")


@on_server
async def test_the_other_gateway_gets_its_version_back_when_the_new_one_is_refused(server):
    web = await start_web(server)
    await server.docker.connect(web, "b")
    server.docker.routes[web.sandbox] = {4: A, 6: B6}
    with refusing(server, "b"), pytest.raises(Refused, match="a program has it"):
        await call(server, web, "b", "ProgramExternalConnectivity")
    assert await published(server) == {(8080, 4): "a", (8080, 6): "a"}


@on_server
async def test_a_gateway_leaves_the_version_of_a_bridge_alone(server):
    web = await start_web(server)
    server.docker.routes[web.sandbox] = {4: A, 6: "fd00:3::1"}
    await call(server, web, "a", "ProgramExternalConnectivity")
    assert await published(server) == {(8080, 4): "a"}


@pytest.mark.parametrize("has_bridge", [True, False])
@on_server
async def test_the_other_version_is_free_during_a_connect_if_a_bridge_may_need_it(server, has_bridge):
    web = await start_web(server)
    server.docker.definitions["six"]["EnableIPv6"] = has_bridge
    server.docker.emit("network", "create", server.docker.networks["six"])
    await server.settle()
    async with web.lock:
        await call(server, web, "a", "EndpointOperInfo")
        await server.settle()
        assert ((8080, 6) not in await published(server)) == has_bridge
    await server.settle()  # The connect was refused, which has no event.
    assert (await published(server), server.status()) == ({(8080, 4): "a", (8080, 6): "a"}, "ok")


@pytest.mark.parametrize("ports", [1, 40])
@on_server
async def test_a_port_stays_in_the_view_while_its_other_version_is_freed_and_published_again(server, ports):
    """Otherwise the agent would flush the connections of both versions."""
    web = await start_web(server)
    await call(server, web, "a", "ProgramExternalConnectivity", *range(8080, 8080 + ports))
    await server.settle()
    engine, counts = server.agent.engine, []

    def count() -> None:
        counts.append(engine.view.count(Publication))

    engine.on_dirty(lambda dirty: asyncio.get_running_loop().call_soon(count))
    await call(server, web, "a", "EndpointOperInfo")
    await server.settle()
    assert set(counts) == {ports}


@on_server
async def test_a_docker_that_starts_beside_running_containers_frees_no_port(server):
    web = await start_web(server)
    server.docker.has_booted.clear()
    await server.docker.restart_live()
    await server.settle()
    await call(server, web, "a", "EndpointOperInfo")
    assert await published(server) == {(8080, 4): "a", (8080, 6): "a"}


@on_server
async def test_an_inspection_from_before_a_connect_takes_no_port_that_was_freed_for_it(server):
    web = await start_web(server)
    server.docker.delay_s = 1
    server.docker.emit("container", "update", web.id)
    inspections = server.docker.asked["inspection"]
    while server.docker.asked["inspection"] == inspections:
        await server.settle(0.001)
    async with web.lock:
        await call(server, web, "a", "EndpointOperInfo")
        await server.settle(5)
        assert await published(server) == {(8080, 4): "a"}


@on_server
async def test_a_revoked_gateway_gets_its_numbers_and_its_route_back_and_keeps_an_operator_s_port(server):
    web = await start_web(server)
    await server.intent.published.publish(PortNumber(9000, 80), network="host", port="web", host="h1")
    await server.settle()
    async with web.lock:
        await call(server, web, "a", "ProgramExternalConnectivity", 8080, 0)
        before = await published(server)
        await call(server, web, "a", "RevokeExternalConnectivity")
        assert await published(server) == {(9000, 4): "a", (9000, 6): "a"}
        server.docker.routes[web.sandbox] = {4: B}
        await call(server, web, "a", "ProgramExternalConnectivity", 8080, 0)
        assert (await published(server), len(before)) == (before, 6)
        server.docker.routes[web.sandbox] = {}
    await server.settle()
    assert (server.docker.routes[web.sandbox], server.status()) == ({4: A}, "ok")


@on_server
async def test_a_revoked_gateway_gets_its_ports_and_its_route_back_without_a_call(server):
    web = await start_web(server)
    async with web.lock:
        await call(server, web, "a", "RevokeExternalConnectivity")
        server.docker.routes[web.sandbox] = {}
    await server.settle()
    assert await published(server) == {(8080, 4): "a", (8080, 6): "a"}
    assert (server.docker.routes[web.sandbox], server.status()) == ({4: A}, "ok")


@on_server
async def test_a_revoked_gateway_gets_its_ports_back_before_a_new_agent_has_inspected_it(server):
    web = await start_web(server)
    await server.agent.own.sync()
    async with web.lock:
        server.restart_agent()
        await server.settle()
        await call(server, web, "a", "RevokeExternalConnectivity")
        server.docker.routes[web.sandbox] = {4: B}
        await call(server, web, "a", "ProgramExternalConnectivity")
        assert await published(server) == {(8080, 4): "a", (8080, 6): "a"}


@pytest.mark.parametrize("left", [{}, {4: B}])
@on_server
async def test_the_status_names_a_container_whose_route_can_not_be_added_again(server, left):
    web = await start_web(server)
    with patch.object(server.agent.links, "add_default_route", side_effect=PermissionError):
        async with web.lock:
            await call(server, web, "a", "RevokeExternalConnectivity")
            server.docker.routes[web.sandbox] = {4: B}
            await call(server, web, "a", "ProgramExternalConnectivity")
            server.docker.routes[web.sandbox] = left
        await server.settle()
    assert "'web' has lost its default route" in server.status()


@on_server
async def test_a_port_that_an_operator_has_unpublished_stays_closed_beside_another_to_its_target(server):
    web = await start_web(server)
    await call(server, web, "a", "ProgramExternalConnectivity", 8080, 8081)
    await server.settle()
    await server.intent.published.unpublish("8081/tcp")
    await server.settle()
    server.docker.emit("container", "update", web.id)
    await server.settle()
    assert await published(server) == {(8080, 4): "a", (8080, 6): "a"}


@pytest.mark.parametrize("step", ["connect", "disconnect", "early refusal", "late refusal"])
@on_server
async def test_a_step_that_moves_no_gateway_opens_no_port_that_an_operator_has_closed(server, step):
    web = await start_web(server)
    await call(server, web, "a", "ProgramExternalConnectivity", 8080, 8081)
    if step == "disconnect":
        await server.docker.connect(web, "b")
    await server.settle()
    await server.intent.published.unpublish("8081/tcp")
    await server.settle()
    if step.endswith("connect"):
        await getattr(server.docker, step)(web, "b")
    else:
        async with web.lock:
            await call(server, web, "a", "EndpointOperInfo")
            if step == "late refusal":
                await call(server, web, "a", "RevokeExternalConnectivity")
                server.docker.routes[web.sandbox] = {4: B}
                await call(server, web, "a", "ProgramExternalConnectivity", 8080, 8081)
                server.docker.routes[web.sandbox] = {4: A}
    await server.settle()
    assert await published(server) == {(8080, 4): "a", (8080, 6): "a"}


@on_server
async def test_a_port_of_only_the_other_version_keeps_its_chosen_number_in_a_connect(server):
    web = await start_web(server)
    options = {PUBLISHED: [{"Proto": 6, "Port": 80, "HostIP": "::"}]}
    await server.docker.call("ProgramExternalConnectivity", **web.endpoints["a"], Options=options)
    await server.settle()
    before = await published(server)
    await call(server, web, "a", "EndpointOperInfo")
    await server.settle()
    assert await published(server) == before != {}


def test_publishing_all_ports_gives_each_further_exposed_port_a_binding():
    shown = {"Id": "c", "Name": "/web", "State": {"Running": True}, "NetworkSettings": {"Networks": {}}}
    shown["Config"] = {"ExposedPorts": {"80/tcp": {}, "53/udp": {}}}
    shown["HostConfig"] = {"PublishAllPorts": True, "PortBindings": {"80/tcp": [{"HostPort": "8080"}]}}
    bindings = bindings_of(msgspec.convert(shown, Container))
    assert [(at.proto, at.port, at.host_port) for at in bindings] == [(6, 80, 8080), (17, 53, 0)]


def test_bindings_without_a_number_keep_one_each_and_take_none_of_a_fixed_binding():
    docker = DockerNetwork(id="d" * 64, host="h1", project="default", network="n")
    bindings = [PortBinding(proto=6, port=80, host_port=number) for number in (0, 0, 20001)]
    former = [
        PortNumber(20001, 80),
        PortNumber(20002, 80, listen=("::",)),
        PortNumber(20002, 80, listen=("0.0.0.0",)),
    ]
    found = candidates(docker, bindings, [*former, PortNumber(20003, 80)])
    assert [numbers[0].number for numbers in found] == [20002, 20003, 20001]


def test_the_default_gateway_of_each_version_is_that_with_the_lowest_metric():
    table_v4 = """Iface Destination Gateway Flags RefCnt Use Metric Mask MTU Window IRTT
        eth0 00000000 0A01010A 0003 0 0 2000 00000000 0 0 0
        eth1 00000000 0A02020A 0003 0 0 0 00000000 0 0 0
        eth1 FCA9FEA9 0A00000A 0003 0 0 0 FEFFFFFF 0 0 0"""
    none, hop = "0" * 32, "fd00" + "0" * 27 + "1"
    table_v6 = f"""{none} 00 {none} 00 {hop} 00000400 1 0 00000003 eth0
        {none} 00 {none} 00 {none} ffffffff 1 0 00200200 lo"""
    assert default_routes.parse(table_v4, table_v6) == {4: "10.2.2.10", 6: "fd00::1"}
