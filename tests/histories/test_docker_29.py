"""The three rules by which Docker 29 differs (`dockerd.py`), each beside the behaviour of Docker 28."""

import asyncio
import ipaddress
import random

import pytest
from tests.histories.dockerd import Refused
from tests.histories.test_docker import VERSIONS, docker_host
from tests.histories.test_stores import rush


async def start_twice(host, networks):
    """Return a container whose first start was refused late: a container of another network had its port."""
    docker = host.docker
    await docker.create_network("other", "10.3.0.0/24")
    await docker.start(holder := docker.create("holder", {}, ("other",), 8101))
    await docker.start(web := docker.create("web", {}, networks, 8101))
    assert "8101/tcp" in web.error
    await docker.stop(holder, remove=True)
    await docker.start(web)
    await host.check_settled()
    return web


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.ci
def test_the_status_names_a_container_that_a_refused_start_has_left_without_a_network(version):
    async def scenario():
        async with docker_host(random.Random(0), version) as host:
            web = await start_twice(host, ("back",))
            assert web.networks == (() if version == 29 else ("back",))
            assert ("'docker network connect back web'" in host.status()) == (version == 29)

    rush(scenario())


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.ci
def test_the_status_names_a_container_that_a_refused_start_has_left_in_one_of_two_networks(version):
    async def scenario():
        async with docker_host(random.Random(0), version) as host:
            web = await start_twice(host, ("back", "front"))
            assert web.networks == (("front",) if version == 29 else ("back", "front"))
            assert ("'docker network connect back web'" in host.status()) == (version == 29)

    rush(scenario())


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.ci
def test_a_published_port_follows_the_default_route_after_a_restart_with_live_restore(version):
    async def scenario():
        async with docker_host(random.Random(0), version) as host:
            await host.docker.start(web := host.docker.create("web", {}, ("back", "front"), 8101))
            await host.docker.restart_live()
            await asyncio.sleep(2)
            await host.docker.disconnect(web, "back")
            await host.check_settled()
            assert await host.published() == {8101: web.endpoints["front"]["MacAddress"]}

    rush(scenario())


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.ci
def test_a_published_port_outlasts_a_connect_after_a_restart_with_live_restore(version):
    async def scenario():
        async with docker_host(random.Random(0), version) as host:
            await host.docker.start(web := host.docker.create("web", {}, ("front",), 8101))
            await host.docker.restart_live()
            if version == 29:
                with pytest.raises(Refused, match="not found"):
                    await host.docker.connect(web, "back")
            else:
                await host.docker.connect(web, "back")
            await host.check_settled()
            gateway = web.endpoints["front" if version == 29 else "back"]
            assert await host.published() == {8101: gateway["MacAddress"]}

    rush(scenario())


def test_a_subnet_with_the_unspecified_address_gets_a_private_prefix_of_its_length():
    async def scenario():
        async with docker_host(random.Random(0), 29) as host:
            await host.docker.create_network("sized", "0.0.0.0/26")
            (subnet,) = await host.intent.subnets.list("sized")
            prefix = ipaddress.ip_network(subnet.prefix)
            assert (prefix.prefixlen, prefix.is_private, prefix[0].is_unspecified) == (26, True, False)

    rush(scenario())
