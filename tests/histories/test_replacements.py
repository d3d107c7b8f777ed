"""Random placements, deployments, partitions, snapshots and joins: no host reaches two databases."""

from contextlib import suppress

import pytest
from tests.histories.servers import Cluster, Server, on_servers, settle
from tests.support.tiers import sized

from plait.intent import InUse

STEPS = (
    "place",
    "widen",
    "deploy",
    "deploy",
    "replace",
    "replace",
    "remove",
    "link",
    "link",
    "boot",
    "install",
    "backup",
)


async def replace_by(cluster: Cluster, server: Server, entitled: set) -> None:
    await cluster.place(server.name)
    with suppress(InUse):
        await server.take_data()
        entitled.add(server.machine)
    await server.deploy()


async def boot(server: Server) -> None:
    server.agent.kill()
    server.devices.clear()
    await server.start_agent()
    server.docker.crash()
    await server.docker.finish()


@pytest.mark.ci
@pytest.mark.parametrize("seed", range(sized(40, quick=4)))
@on_servers
async def test_no_host_reaches_two_copies_or_one_without_the_data(cluster, h1, h2, seed):
    await cluster.install("h3")
    await cluster.place("h1")
    await h1.deploy()
    chance, entitled, backup = cluster.chance, {h1.machine}, await cluster.snapshot()
    for _ in range(30):
        step, server = chance.choice(STEPS), chance.choice(list(cluster.servers.values()))
        print(step, server.name)
        match step:
            case "place":
                await cluster.place(server.name)
            case "widen":
                placed = (await cluster.data()).service.hosts
                await cluster.place(*placed, server.name)
                await server.deploy()
                assert not server.endpoints() or server.machine in entitled
                await cluster.place(*placed)
            case "deploy":
                await server.deploy()
            case "replace" if server.has_store:
                await replace_by(cluster, server, entitled)
            case "remove":
                await server.remove()
            case "link":
                await server.set_store(not server.has_store)
            case "boot":
                await boot(server)
            case "install":
                await cluster.install(server.name)
            case "backup":
                former, backup = backup, await cluster.snapshot()
                await cluster.restore(former)
        await settle()
        servers = cluster.servers.values()
        assert all(len(server.reaches()) <= 1 for server in servers)
        assert {server.machine for server in servers if server.endpoints()} <= entitled
        in_contact = set().union(*(server.reaches() for server in servers if server.has_store))
        assert in_contact <= {(await cluster.data()).holder.host}
