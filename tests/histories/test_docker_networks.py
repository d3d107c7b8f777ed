"""Hosts create and remove the same network at the same time, in virtual time."""

import asyncio
import random
from contextlib import suppress
from unittest.mock import patch

import pytest
from tests.histories.dockerd import Refused
from tests.histories.test_containers import Disk, Link
from tests.histories.test_docker import Host, docker_host
from tests.histories.test_stores import rush
from tests.support.tiers import sized
from tests.unit.docker.test_networks import Cluster
from tests.unit.docker.test_routing import leads_to

from plait.agent.engine import Engine
from plait.agent.frontend import Site
from plait.agent.options.config import Config
from plait.agent.replica.own_ports import OwnPorts
from plait.docker.driver.networks import DockerNetworks
from plait.intent import audit, egress
from plait.store.api import StoreUnavailable


def boot(cluster, name, disk=None):
    """Return a host's replica and its networks."""
    engine = Engine(name)
    own = OwnPorts(Link(cluster.store), name, engine.faults, disk)
    return own, DockerNetworks(Site(Config(host=name), own, engine, None))


async def history(seed):
    chance, cluster = random.Random(seed), Cluster()
    await egress.enable_host_uplink(cluster.store)
    hosts = [boot(cluster, f"h{number}")[1] for number in range(2 + seed % 2)]

    async def deploy(host):
        """As `plait docker move`, which tries each network first."""
        await asyncio.sleep(chance.uniform(0, 3))
        await host.remove(await cluster.create(host, network="web"))
        await asyncio.sleep(chance.uniform(0, 0.5))
        return await cluster.create(host, network="web")

    ids = await asyncio.gather(*map(deploy, hosts))
    await asyncio.sleep(10)
    assert list(await cluster.prefixes()) == ["web"]
    assert await leads_to(cluster) == ["plait/host"]
    await asyncio.gather(*(host.remove(id) for host, id in zip(hosts, ids, strict=True)))
    await asyncio.sleep(10)
    assert (await cluster.prefixes(), await cluster.intent.routers.list()) == ({}, [])
    assert await audit(cluster.store) == []


@pytest.mark.parametrize("seed", range(sized(200, quick=10)))
@pytest.mark.ci
def test_a_network_has_egress_in_every_order_of_creations_and_removals(seed):
    rush(history(seed))


def test_the_next_agent_removes_a_network_whose_removal_has_failed():
    async def scenario():
        cluster, disk = Cluster(), Disk()
        _, host = boot(cluster, "h1", disk)
        id = await cluster.create(host, network="web")
        with patch("plait.frontends.engines.provisioning.delete_ports", side_effect=StoreUnavailable("off")):
            await host.remove(id)
        assert len(await cluster.prefixes()) == 1
        own, _ = boot(cluster, "h1", disk)
        await own.write()
        assert await cluster.prefixes() == {}

    rush(scenario())


async def history_with_crashes(seed):
    chance, cluster = random.Random(seed), Cluster()
    async with docker_host(chance) as h1:
        cluster.intent, cluster.store = h1.intent, h1.intent.store
        await h1.intent.hosts.create("h2")
        hosts = h1, Host(h1.intent, chance, h1.groups, 28, name="h2")

        async def create(host):
            with suppress(Refused):
                await host.docker.create_network("web", "10.3.0.0/24")

        async def remove(host):
            with suppress(Refused):
                await host.docker.call("DeleteNetwork", NetworkID=host.docker.networks.pop("web"))

        async def crash_during(command, host):
            await asyncio.sleep(chance.choice((0, 0.3, 6)))
            host.docker.spawn(command(host))
            await asyncio.sleep(chance.uniform(0, 1))
            host.restart_agent()
            await host.docker.finish()

        async def deploy(host):
            await crash_during(create, host)
            if "web" not in host.docker.networks:
                await host.docker.create_network("web", "10.3.0.0/24")

        for _ in range(2):
            await asyncio.gather(*map(deploy, hosts))
            await asyncio.sleep(10)
            assert await leads_to(cluster) == ["plait/host"]
            await asyncio.gather(*(crash_during(remove, host) for host in hosts))
            await asyncio.sleep(10)
            assert list(await cluster.prefixes()) == ["back", "front"]
            assert len(await h1.intent.routers.list()) == 2
        await asyncio.gather(*(host.check_quiet() for host in hosts))
        assert await audit(cluster.store) == []
        hosts[1].agent.kill()


@pytest.mark.parametrize("seed", range(sized(100, quick=4)))
@pytest.mark.ci
def test_a_network_has_egress_and_is_removed_although_agents_crash_at_any_step(seed):
    rush(history_with_crashes(seed))
