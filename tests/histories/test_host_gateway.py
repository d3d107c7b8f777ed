"""The containers that get the gateway of a host without an agent, and those that lose it, in virtual time."""

import asyncio
import json
import random
from functools import wraps

import msgspec
import pytest
from msgspec.structs import replace
from tests.histories.test_docker import Host, docker_host
from tests.histories.test_stores import rush

from plait.controller.docker.saved_containers import read_container
from plait.frontends.engines.options import HOST_BINDING
from plait.intent import egress
from plait.intent.cluster.docker import docker_networks
from plait.intent.external.publishing import PortNumber
from plait.model.codec import encode
from plait.model.entities import LiveHost
from plait.model.view.records import Change
from plait.net.docker.containers import ListedContainer
from plait.store import keys
from plait.store.api import Put


class Bridge:
    """A relay that finds no files of Docker's. `links`: the state that each device's link was set to."""

    def __init__(self):
        self.links, self.guarded, self.can_guard = {}, {}, True
        self.exempt = set()

    async def saved_container(self, sandbox):
        return None

    async def guard_gateway(self, device, udp_ports):
        if not self.can_guard:
            raise OSError("no nft")
        self.guarded[device] = udp_ports

    async def exempt_gateway(self, device):
        if not self.can_guard:
            raise OSError("no call")
        self.exempt.add(device)

    async def set_gateway_link(self, device, is_up):
        self.links[device] = is_up
        return is_up


@pytest.fixture
def host(monkeypatch):
    monkeypatch.setattr(Host, "bridge", Bridge())
    return docker_host(random.Random(0))


def in_virtual_time(test):
    """Run a test with its host. `host.given` has the sandboxes to which Docker would add its bridge."""

    async def run(opening, **arguments):
        async with opening as host:

            async def answer(path, body):
                reply = await host.agent.answer(path, body)
                if json.loads(reply).get("DisableGatewayService") is False:
                    host.given.add(json.loads(body)["SandboxKey"])
                return reply

            host.given, host.docker.plugin, host.docker.on_running = set(), answer, lambda container: None
            await test(host, **arguments)

    return wraps(test)(lambda host, **arguments: rush(run(host, **arguments)))


async def start(host, *networks, labels=(), published=8080, settings=()):
    await asyncio.sleep(2)
    container = host.docker.create("web", dict(labels), networks, published)
    container.settings = dict(settings)
    await host.docker.start(container)
    await asyncio.sleep(2)
    return container


def faults(host):
    return [problem.code for problem in host.agent.engine.faults.health().problems]


@in_virtual_time
async def test_an_unfiltered_container_leaves_its_ports_to_docker(host):
    web = await start(host, "front", "back")
    assert (web.error, host.given, await host.published()) == ("", {web.sandbox}, {})
    assert {port.foreign_networks for port in await host.intent.ports.list()} == {("docker_gwbridge",)}
    assert (host.status(), faults(host)) == ("ok", [])
    await host.check_quiet()
    host.agent.engine.change([Change(LiveHost, "h2", LiveHost(name="h2", vtep="192.0.2.2", vxlan_port=7777))])
    await asyncio.sleep(2)
    assert any(7777 in udp_ports for udp_ports in host.bridge.guarded.values())
    assert set(host.bridge.guarded) == {port.device for port in await host.intent.ports.list()}
    assert not host.bridge.exempt


@pytest.mark.parametrize("is_new_relay", [True, False])
@in_virtual_time
async def test_a_chosen_gateway_is_not_guarded_and_needs_no_new_relay(host, is_new_relay):
    host.bridge.can_guard = is_new_relay
    await host.docker.create_network("chosen", "10.3.0.0/24", {"plait.gateway": "docker"})
    web = await start(host, "chosen")
    (port,) = await host.intent.ports.list()
    assert (web.error, host.given, host.bridge.guarded, faults(host)) == ("", {web.sandbox}, {}, [])
    assert host.bridge.exempt == ({port.device} if is_new_relay else set())


@pytest.mark.parametrize(
    ("options", "container", "reason"),
    [
        ({}, {"labels": {"plait.groups": "jail"}}, "security groups"),
        ({}, {"labels": {"plait.groups": "missing"}}, "security groups"),
        ({}, {"settings": {"second": {"DriverOpts": {"plait.groups": "jail"}}}}, "security groups"),
        ({"plait.groups": "jail"}, {}, "security groups"),
        ({}, {"labels": {"plait.publish": "81:80"}}, "its default route"),
        ({"plait.gateway": "plait"}, {}, "does not use this host"),
        ({HOST_BINDING: "127.0.0.1"}, {}, "does not use this host"),
    ],
)
@in_virtual_time
async def test_a_restriction_in_any_network_withholds_the_gateway(host, options, container, reason):
    await host.docker.create_network("second", "10.3.0.0/24", options)
    assert reason in (await start(host, "front", "second", **container)).error
    assert not host.given


@pytest.mark.parametrize("settings", [{"CapAdd": ["cap_net_admin"]}, {"Privileged": True}])
@in_virtual_time
async def test_net_admin_withholds_the_gateway(host, settings, tmp_path):
    async def saved_container(sandbox):
        return read_container(tmp_path, sandbox)

    host.bridge.saved_container, host.docker.root = saved_container, str(tmp_path)
    vpn = host.docker.create("vpn", {}, ("front",), 8080)
    (folder := tmp_path / "containers" / vpn.id).mkdir(parents=True)
    saved = {"Name": "/vpn", "Config": {"Labels": {}}, "NetworkSettings": {}}
    (folder / "config.v2.json").write_text(json.dumps(saved))
    (folder / "hostconfig.json").write_text(json.dumps(settings))
    await host.docker.start(vpn)
    assert "with NET_ADMIN" in vpn.error
    assert not host.given


@in_virtual_time
async def test_net_admin_that_only_the_inspection_shows_ends_the_link(host):
    await asyncio.sleep(2)
    vpn = host.docker.create("vpn", {}, ("front",))
    vpn.capabilities = ("NET_ADMIN",)
    await host.docker.start(vpn)
    await asyncio.sleep(2)
    assert (list(host.bridge.links.values()), faults(host)) == ([False], ["container-no-egress"])


@in_virtual_time
async def test_a_network_of_an_earlier_version_gains_nothing_and_is_reported(host):
    for docker in await docker_networks(host.intent.store, "h1"):
        former = encode(replace(docker, allows_host_gateway=False))
        await host.intent.store.commit([], [Put(keys.docker("h1", docker.id), former)])
    web = await start(host, "front", published=0)
    assert (web.state, host.given, faults(host)) == ("running", set(), ["container-no-egress"])
    await host.docker.stop(web)
    await asyncio.sleep(2)
    assert faults(host) == []


@in_virtual_time
async def test_an_isolated_network_gains_nothing(host):
    await host.intent.networks.create("isolated", subnets=["10.3.0.0/24"])
    await host.docker.create_network("isolated", "10.3.0.0/24")
    web = await start(host, "isolated", published=0)
    assert (web.state, host.given, faults(host)) == ("running", set(), [])


@in_virtual_time
async def test_no_gateway_is_given_before_the_tunnels_are_guarded(host):
    host.bridge.can_guard = False
    assert "can't guard the tunnels (no nft)" in (await start(host, "front")).error
    assert not host.given


@in_virtual_time
async def test_a_container_that_docker_does_not_name_gets_no_gateway(host):
    web = await start(host, "front", published=0)
    host.docker.crash()
    await asyncio.sleep(20)
    assert (web.state, web.sandbox in host.given, faults(host)) == ("running", False, ["container-no-egress"])


@in_virtual_time
async def test_a_further_network_gives_no_gateway_to_a_container_in_an_operators_group(host):
    await host.intent.networks.create("isolated", subnets=["10.3.0.0/24"])
    await host.docker.create_network("isolated", "10.3.0.0/24")
    web = await start(host, "isolated", published=0)
    await host.intent.ports.set("web", groups=("jail",))
    await asyncio.sleep(2)
    await host.docker.connect(web, "front")
    assert (len(web.endpoints), host.given) == (2, set())


@in_virtual_time
async def test_a_running_container_has_its_link_only_while_nothing_closes_it(host):
    async def is_up_after(change):
        await change
        await asyncio.sleep(2)
        (is_up,) = host.bridge.links.values()
        return is_up

    intent = host.intent
    router = egress.own_router(await intent.networks.get("front"))
    assert await is_up_after(start(host, "front"))
    assert not await is_up_after(intent.ports.set("web", groups=("jail",)))
    assert (host.status(), faults(host)) == ("ok", ["container-ports-closed"])
    assert await is_up_after(intent.ports.set("web", groups=()))
    for objects, name in ((intent.ports, "web"), (intent.networks, "front"), (intent.routers, router)):
        assert not await is_up_after(objects.set(name, enabled=False))
        assert await is_up_after(objects.set(name, enabled=True))
    assert not await is_up_after(intent.routes.add(router, "192.0.2.0/24", next_hops=["10.2.0.99"]))
    assert await is_up_after(intent.routes.remove(router, "192.0.2.0/24"))
    assert not await is_up_after(egress.disable_host_uplink(intent.store))


@in_virtual_time
async def test_the_link_returns_after_a_failed_guard_and_ends_with_the_port(host):
    web = await start(host, "front")
    host.docker.emit("container", "update", web.id)
    for can_guard in (False, True):
        host.bridge.can_guard = can_guard
        await asyncio.sleep(10)
        assert list(host.bridge.links.values()) == [can_guard]
    await host.intent.ports.delete("web")
    await asyncio.sleep(2)
    assert list(host.bridge.links.values()) == [False]


@in_virtual_time
async def test_a_backend_of_a_published_service_keeps_the_route_to_its_clients(host):
    web = await start(host, "front", labels={"plait.service": "shop:80"}, published=0)
    await host.intent.published.publish(PortNumber(8080, 80), network="plait/host", service="shop")
    await asyncio.sleep(2)
    assert faults(host) == ["container-replies-lost"]
    await host.docker.stop(web)
    await host.docker.start(web)
    assert (web.state, web.sandbox in host.given) == ("running", False)


@pytest.mark.parametrize("has_files", [True, False])
@in_virtual_time
async def test_published_ports_return_after_a_boot_if_an_isolated_network_joins_first(host, has_files):
    async def saved_container(sandbox):
        return saved if has_files else None

    await host.intent.networks.create("isolated", subnets=["10.3.0.0/24"])
    await host.docker.create_network("isolated", "10.3.0.0/24", {"plait.gateway": "plait"})
    web = await start(host, "isolated", "front")
    (saved,) = msgspec.convert(await host.docker._answer(["containers", "json"]), list[ListedContainer])
    host.bridge.saved_container, host.docker.root = saved_container, None
    host.docker.crash()
    await asyncio.sleep(60)
    assert (web.state, web.sandbox in host.given) == ("running", True)
