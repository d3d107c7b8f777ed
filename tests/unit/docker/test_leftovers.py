"""An endpoint or a network is removed without a call only when Docker has lost it for certain."""

from tests.unit.docker.server import Server, on_server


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


@on_server
async def test_any_other_endpoint_stays_until_all_containers_are_inspected(server):
    await server.add_network("back", "10.1.0.0/27")
    gone, hung = await server.run("gone", "back"), await server.run("hung", "back")
    server.docker.hang(hung)
    del server.docker.containers[gone.id]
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
