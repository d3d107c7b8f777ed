"""The containers that a host without an agent had before it got the host uplink, in virtual time."""

import asyncio
import json
import random
from functools import partial, wraps

import msgspec
import pytest
from msgspec.structs import replace
from tests.histories.test_containers import Disk
from tests.histories.test_docker import Agent, Host, docker_host, restart
from tests.histories.test_stores import rush
from tests.unit.frontends.sites import Relay

from plait.agent.state_cache import from_disk
from plait.controller.docker.saved_containers import read_container
from plait.controller.driven_host import mark_if_new
from plait.controller.remote_switch import SwitchMemory
from plait.frontends.engines.options import HOST_BINDING
from plait.intent import PortSpec
from plait.intent.cluster.docker import docker_networks
from plait.intent.external.publishing import PortNumber
from plait.model.codec import encode
from plait.model.view.records import EarlierPublications
from plait.net.docker.containers import ListedContainer
from plait.store import keys
from plait.store.api import Delete, Put


@pytest.fixture
def host(monkeypatch):
    monkeypatch.setattr(Host, "relay", Relay())
    return docker_host(random.Random(0))


def in_virtual_time(test):
    """Run a test with its host. `host.given` has the sandboxes to which Docker would add its bridge.

    While `host.gives_bridge`, `Join` answers as in version 0.4.
    """

    async def run(opening, **arguments):
        async with opening as host:

            async def answer(path, body):
                reply = json.loads(await host.agent.answer(path, body))
                if host.gives_bridge and path.endswith(".Join"):
                    reply |= {"Gateway": "", "DisableGatewayService": False}
                if reply.get("DisableGatewayService") is False:
                    host.given.add(json.loads(body)["SandboxKey"])
                return json.dumps(reply).encode()

            host.given, host.docker.plugin, host.docker.on_running = set(), answer, lambda container: None
            host.gives_bridge = False
            await test(host, **arguments)

    return wraps(test)(lambda host, **arguments: rush(run(host, **arguments)))


async def start(host, *networks, name="web", labels=(), published=0, settings=()):
    await asyncio.sleep(2)
    container = host.docker.create(name, dict(labels), networks, published)
    container.settings = dict(settings)
    await host.docker.start(container)
    await asyncio.sleep(2)
    return container


async def with_bridge(host, *networks, **container):
    """Return a container that has got the bridge before the upgrade."""
    host.gives_bridge = True
    web = await start(host, *networks, **container)
    host.gives_bridge = False
    await upgrade(host, on_bridge=True)
    return web


async def close_ports(host, barred=()):
    """Give the networks the records of version 0.4, which allow the bridge unless `barred`, and migrate."""
    for docker in await docker_networks(host.intent.store, "h1"):
        is_allowed = docker.id not in map(host.docker.networks.get, barred)
        former = encode(replace(docker, allows_host_gateway=is_allowed, earlier_containers=None))
        await host.intent.store.commit([], [Put(keys.docker("h1", docker.id), former)])
    await asyncio.sleep(2)
    await host.agent.plugin.parts.without_uplink.close_ports()


async def upgrade(host, *, barred=(), on_bridge=False):
    await close_ports(host, barred)
    host.agent.kill()
    for port in await host.intent.ports.list() if on_bridge else ():
        await host.intent.ports.set(port.id, foreign_networks=("docker_gwbridge",))
    host.disk = Disk()  # A controller has none.
    host.agent = Agent(host)
    await asyncio.sleep(10)


async def is_closed(host):
    await asyncio.sleep(2)
    (is_closed,) = {port.lacks_host_uplink for port in await host.intent.ports.list()}
    return is_closed


def faults(host):
    health = host.agent.engine.faults.health()
    return [problem.code for problem in (*health.problems, *health.notices)]


@pytest.mark.parametrize("labels", [{}, {"plait.groups": "jail"}])
@in_virtual_time
async def test_a_new_container_gets_the_host_uplink_and_never_the_bridge(host, labels):
    await upgrade(host)
    web = await start(host, "front", "back", labels=labels, published=8080)
    assert (web.error, host.given, list(await host.published())) == ("", set(), [8080])
    assert (await is_closed(host), host.relay.detached, faults(host)) == (False, set(), [])
    await host.check_quiet()


@in_virtual_time
async def test_a_chosen_gateway_is_dockers_also_for_an_earlier_container(host):
    await host.docker.create_network("chosen", "10.3.0.0/24", {"plait.gateway": "docker"})
    web = await start(host, "chosen", published=8080)
    assert (web.error, host.given, await host.published()) == ("", {web.sandbox}, {})
    await upgrade(host)
    assert (host.relay.detached, faults(host)) == (set(), [])
    await restart(host.docker, web)
    assert (web.sandbox in host.given, await is_closed(host), faults(host)) == (True, False, [])


@in_virtual_time
async def test_a_network_without_a_gateway_keeps_each_new_container_closed(host):
    await host.docker.create_network("closed", "10.3.0.0/24", {"plait.gateway": "none"})
    web = await start(host, "closed")
    assert (web.error, host.given, await is_closed(host), faults(host)) == ("", set(), True, [])
    await host.check_quiet()
    shop = await start(host, "closed", name="shop", published=8080)
    assert ("plait.gateway=none" in shop.error, await host.published()) == (True, {})


@in_virtual_time
async def test_a_container_with_the_bridge_is_detached_and_reported_until_it_restarts(host):
    web = await with_bridge(host, "front", "back")
    assert host.relay.detached & {port.device for port in await host.intent.ports.list()}
    assert (await is_closed(host), faults(host)) == (True, ["container-no-egress"])
    assert "'docker restart web'" in str(host.agent.engine.faults.health())
    await host.check_quiet()

    await restart(host.docker, web)
    assert (await is_closed(host), web.sandbox in host.given, faults(host)) == (False, False, [])
    await host.intent.groups.set("jail", containers=("web",))
    await asyncio.sleep(2)
    await restart(host.docker, web)  # It is an ordinary container by now.
    assert not await is_closed(host)


@pytest.mark.parametrize("is_running", [True, False])
@pytest.mark.parametrize(
    ("options", "container"),
    [
        ({}, {"labels": {"plait.groups": "jail"}}),
        ({}, {"settings": {"second": {"DriverOpts": {"plait.groups": "jail"}}}}),
        ({"plait.groups": "jail"}, {}),
        ({}, {"labels": {"plait.publish": "81:80"}}),
        ({"plait.gateway": "plait"}, {}),
        ({HOST_BINDING: "127.0.0.1"}, {}),
    ],
)
@in_virtual_time
async def test_a_container_without_egress_gains_none_until_it_is_recreated(
    host, options, container, is_running
):
    await host.docker.create_network("second", "10.3.0.0/24", options)
    web = await start(host, "front", "second", **container)
    if not is_running:
        await host.docker.stop(web)
    await upgrade(host, barred=["second"] if options.keys() - {"plait.groups"} else [])
    if is_running:
        assert await is_closed(host)
        await host.docker.stop(web)
    await host.docker.start(web)
    assert await is_closed(host)
    assert "container-no-egress" in faults(host)
    await host.docker.stop(web, remove=True)
    await start(host, "front", "second", **container)
    assert not await is_closed(host)
    assert "container-no-egress" not in faults(host)


@in_virtual_time
async def test_a_container_without_egress_publishes_no_port_until_it_is_recreated(host):
    web = await start(host, "front", labels={"plait.groups": "jail"}, published=8080)
    await host.docker.stop(web)
    await upgrade(host)
    await host.docker.start(web)
    assert ("create it again" in web.error, await host.published()) == (True, {})


@in_virtual_time
async def test_an_earlier_container_from_dockers_files_gains_no_egress(host, tmp_path):
    async def saved_container(sandbox):
        return read_container(tmp_path, sandbox)

    host.relay.saved_container, host.docker.root = saved_container, str(tmp_path)
    vpn = host.docker.create("vpn", {}, ("front",))
    await upgrade(host)
    (folder := tmp_path / "containers" / vpn.id).mkdir(parents=True)
    saved = {"Name": "/vpn", "Config": {"Labels": {}}, "NetworkSettings": {}}
    (folder / "config.v2.json").write_text(json.dumps(saved))
    (folder / "hostconfig.json").write_text(json.dumps({"Privileged": True}))
    await host.docker.start(vpn)
    assert await is_closed(host)


@in_virtual_time
async def test_a_port_beside_docker_gains_no_egress_until_it_leaves_its_host(host):
    await host.intent.ports.create(PortSpec(network="front", name="machine", host="h1", device="tap0"))
    await upgrade(host)
    assert await is_closed(host)
    await host.intent.ports.set("machine", host=None)
    assert not await is_closed(host)


@pytest.mark.parametrize("is_new", [False, True])
@in_virtual_time
async def test_a_host_without_docker_networks_is_upgraded_once_unless_it_is_new(host, is_new):
    intent, engine = host.intent, host.agent.engine
    await intent.ports.create(PortSpec(network="front", name="machine", host="h1", device="tap0"))
    publish = partial(intent.published.publish, network="plait/host", port="machine")
    earlier = await publish(PortNumber(8080, 80))
    await intent.store.commit([], [Delete(keys.docker("h1", id)) for id in host.docker.networks.values()])
    memory = SwitchMemory(None)
    memory.save([] if is_new else [("known-store/", b"{}")])
    mark_if_new(memory)
    engine.change(from_disk(memory.load()))
    await asyncio.sleep(2)
    await host.agent.plugin.parts.without_uplink.close_ports()
    await publish(PortNumber(8081, 80))
    assert await is_closed(host) != is_new

    host.agent.link.lose()  # The relay connects again while the store is unavailable.
    await asyncio.wait_for(host.agent.plugin.parts.without_uplink.close_ports(), 5)
    assert engine.view.get(EarlierPublications, "").ids == (set() if is_new else {earlier.id})


@in_virtual_time
async def test_the_published_ports_of_that_time_are_noted_until_they_end(host):
    async def noted():
        await host.agent.plugin.parts.without_uplink.close_ports()
        await host.agent.plugin.parts.without_uplink.list_remaining("")
        return (host.agent.engine.view.get(EarlierPublications, "") or EarlierPublications()).ids

    await start(host, "front", labels={"plait.service": "shop:80"})
    publish = partial(host.intent.published.publish, network="plait/host", service="shop")
    earlier = await publish(PortNumber(8080, 80))
    await close_ports(host)  # Only a controller has these records in the switch's database.
    await publish(PortNumber(8081, 80))
    assert await noted() == {earlier.id}
    await host.intent.published.unpublish_all([earlier.id])
    assert not await noted()


@in_virtual_time
async def test_a_start_that_docker_does_not_name_is_closed_and_reported(host):
    await start(host, "front", name="earlier", labels={"plait.groups": "jail"})
    await upgrade(host)
    await start(host, "front", name="later")
    host.docker.root = None
    host.docker.crash()
    await asyncio.sleep(60)
    closed = {port.workload: port.lacks_host_uplink for port in await host.intent.ports.list()}
    assert closed == {"earlier": True, "later": True}
    assert "'docker restart later'" in str(host.agent.engine.faults.health())


@in_virtual_time
async def test_an_earlier_container_has_its_egress_after_a_boot_if_an_isolated_network_joins_first(host):
    async def saved_container(sandbox):
        return saved

    await host.intent.networks.create("isolated", subnets=["10.3.0.0/24"])
    await host.docker.create_network("isolated", "10.3.0.0/24")
    web = await with_bridge(host, "isolated", "front")
    (saved,) = msgspec.convert(await host.docker._answer(["containers", "json"]), list[ListedContainer])
    host.relay.saved_container, host.docker.root = saved_container, None
    host.docker.crash()
    await asyncio.sleep(60)
    assert (web.state, await is_closed(host), bool(web.endpoints["front"]["Gateway"])) == (
        "running",
        False,
        True,
    )
