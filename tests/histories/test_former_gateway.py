"""The containers that a host without an agent had before it got the host uplink, in virtual time."""

import asyncio
import json
import random
from functools import partial, wraps

import msgspec
import pytest
from msgspec.structs import replace
from tests.histories.test_docker import Host, docker_host, restart
from tests.histories.test_stores import rush

from plait.agent.state_cache import from_disk
from plait.controller.docker.saved_containers import read_container
from plait.controller.driven_host import mark_if_new
from plait.controller.remote_switch import SwitchMemory
from plait.frontends.engines.options import HOST_BINDING
from plait.intent import PortSpec, egress
from plait.intent.cluster.docker import docker_networks
from plait.intent.external.publishing import PortNumber
from plait.model.codec import encode
from plait.model.entities import LiveHost
from plait.model.view.records import Change, EarlierPublications
from plait.net.docker.containers import ListedContainer
from plait.store import keys
from plait.store.api import Delete, Put


class Bridge:
    """A relay that finds no files of Docker's. `links`: the state that each device's link was set to."""

    def __init__(self):
        self.links, self.guarded, self.can_guard = {}, {}, True
        self.exempt, self.rules = set(), []

    async def saved_container(self, sandbox):
        return None

    async def guard_gateway(self, device, udp_ports):
        if not self.can_guard:
            raise OSError("no nft")
        self.guarded[device] = udp_ports

    async def exempt_gateway(self, device):
        self.exempt.add(device)

    async def set_gateway_link(self, device, is_up):
        self.links[device] = is_up
        return is_up

    async def rules_for_gateway(self, prefixes, ports):
        return self.rules


@pytest.fixture
def host(monkeypatch):
    monkeypatch.setattr(Host, "bridge", Bridge())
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
    await upgrade(host)
    return web


async def upgrade(host, *, barred=()):
    """Give the networks the records of version 0.4, which allow the bridge unless `barred`, and take over."""
    for docker in await docker_networks(host.intent.store, "h1"):
        is_allowed = docker.id not in map(host.docker.networks.get, barred)
        former = encode(replace(docker, allows_host_gateway=is_allowed, earlier_containers=None))
        await host.intent.store.commit([], [Put(keys.docker("h1", docker.id), former)])
    await asyncio.sleep(2)
    await host.agent.plugin.gateway.close_ports()
    host.restart_agent()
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
    assert (await is_closed(host), host.bridge.guarded, host.bridge.links, faults(host)) == (
        False,
        {},
        {},
        [],
    )
    await host.check_quiet()


@in_virtual_time
async def test_a_chosen_gateway_is_dockers_and_is_not_guarded(host):
    await host.docker.create_network("chosen", "10.3.0.0/24", {"plait.gateway": "docker"})
    web = await start(host, "chosen", published=8080)
    (port,) = await host.intent.ports.list()
    assert (web.error, host.given, host.bridge.guarded, faults(host)) == ("", {web.sandbox}, {}, [])
    assert (host.bridge.exempt, await host.published()) == ({port.device}, {})


@in_virtual_time
async def test_a_network_without_a_gateway_keeps_each_new_container_closed(host):
    await host.docker.create_network("closed", "10.3.0.0/24", {"plait.gateway": "none"})
    web = await start(host, "closed")
    assert (web.error, host.given, await is_closed(host), faults(host)) == ("", set(), True, [])
    await host.check_quiet()
    shop = await start(host, "closed", name="shop", published=8080)
    assert ("plait.gateway=none" in shop.error, await host.published()) == (True, {})


@in_virtual_time
async def test_a_running_container_keeps_the_bridge_until_it_restarts(host):
    web = await with_bridge(host, "front", "back")
    assert {port.foreign_networks for port in await host.intent.ports.list()} == {("docker_gwbridge",)}
    assert (await is_closed(host), faults(host)) == (True, ["container-former-gateway"])
    assert not host.agent.engine.faults.health().problems
    await host.check_quiet()
    host.agent.engine.change([Change(LiveHost, "h2", LiveHost(name="h2", vtep="192.0.2.2", vxlan_port=7777))])
    await asyncio.sleep(2)
    assert any(7777 in udp_ports for udp_ports in host.bridge.guarded.values())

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


@pytest.mark.parametrize("settings", [{"CapAdd": ["cap_net_admin"]}, {"Privileged": True}])
@in_virtual_time
async def test_an_earlier_container_with_net_admin_gains_no_egress(host, settings, tmp_path):
    async def saved_container(sandbox):
        return read_container(tmp_path, sandbox)

    host.bridge.saved_container, host.docker.root = saved_container, str(tmp_path)
    vpn = host.docker.create("vpn", {}, ("front",))
    await upgrade(host)
    (folder := tmp_path / "containers" / vpn.id).mkdir(parents=True)
    saved = {"Name": "/vpn", "Config": {"Labels": {}}, "NetworkSettings": {}}
    (folder / "config.v2.json").write_text(json.dumps(saved))
    (folder / "hostconfig.json").write_text(json.dumps(settings))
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
    await host.agent.plugin.gateway.close_ports()
    await publish(PortNumber(8081, 80))
    assert await is_closed(host) != is_new

    host.agent.link.lose()  # The relay connects again while the store is unavailable.
    await asyncio.wait_for(host.agent.plugin.gateway.close_ports(), 5)
    assert engine.view.get(EarlierPublications, "").ids == (set() if is_new else {earlier.id})


@in_virtual_time
async def test_the_published_ports_of_that_time_are_noted_until_they_end(host):
    async def noted():
        await host.agent.plugin.gateway.close_ports()
        await host.agent.plugin.gateway.list_earlier("")
        return (host.agent.engine.view.get(EarlierPublications, "") or EarlierPublications()).ids

    await start(host, "front", labels={"plait.service": "shop:80"})
    publish = partial(host.intent.published.publish, network="plait/host", service="shop")
    earlier = await publish(PortNumber(8080, 80))
    host.restart_agent = lambda: None  # A controller has its records in the switch's database.
    await upgrade(host)
    await publish(PortNumber(8081, 80))
    assert await noted() == {earlier.id}
    await host.intent.published.unpublish_all([earlier.id])
    assert not await noted()


@in_virtual_time
async def test_a_rule_for_the_bridge_is_reported_and_a_restart_does_not_evade_it(host):
    host.bridge.rules = ["-A DOCKER-USER -i docker_gwbridge -j DROP"]
    web = await with_bridge(host, "front")
    assert faults(host) == ["container-will-lose-egress"]
    await restart(host.docker, web)
    assert (await is_closed(host), faults(host)) == (True, ["container-no-egress"])
    host.bridge.rules = []
    await restart(host.docker, web)
    assert (await is_closed(host), faults(host)) == (False, [])


@in_virtual_time
async def test_a_start_that_docker_does_not_name_is_closed_until_it_is_known_as_a_later_one(host):
    await start(host, "front", name="earlier", labels={"plait.groups": "jail"})
    await upgrade(host)
    await start(host, "front", name="later")
    host.docker.root = None
    host.docker.crash()
    await asyncio.sleep(60)
    closed = {port.workload: port.lacks_host_uplink for port in await host.intent.ports.list()}
    assert closed == {"earlier": True, "later": False}


@in_virtual_time
async def test_a_running_container_has_its_link_only_while_nothing_closes_it(host):
    async def is_up_after(change):
        await change
        await asyncio.sleep(2)
        (is_up,) = host.bridge.links.values()
        return is_up

    intent = host.intent
    router = egress.own_router(await intent.networks.get("front"))
    assert await is_up_after(with_bridge(host, "front"))
    assert not await is_up_after(intent.ports.set("web", groups=("jail",)))
    assert (host.status(), faults(host)) == ("ok", ["container-no-egress"])
    assert await is_up_after(intent.ports.set("web", groups=()))
    for objects, name in ((intent.ports, "web"), (intent.networks, "front"), (intent.routers, router)):
        assert not await is_up_after(objects.set(name, enabled=False))
        assert await is_up_after(objects.set(name, enabled=True))
    assert not await is_up_after(intent.routes.add(router, "192.0.2.0/24", next_hops=["10.2.0.99"]))
    assert await is_up_after(intent.routes.remove(router, "192.0.2.0/24"))
    assert not await is_up_after(egress.disable_host_uplink(intent.store))


@in_virtual_time
async def test_the_link_returns_after_a_failed_guard_and_ends_with_the_port(host):
    web = await with_bridge(host, "front")
    host.docker.emit("container", "update", web.id)
    for can_guard in (False, True):
        host.bridge.can_guard = can_guard
        await asyncio.sleep(10)
        assert list(host.bridge.links.values()) == [can_guard]
    await host.intent.ports.delete("web")
    await asyncio.sleep(2)
    assert list(host.bridge.links.values()) == [False]


@in_virtual_time
async def test_a_backend_of_a_published_service_is_reported_while_it_has_the_bridge(host):
    await with_bridge(host, "front", labels={"plait.service": "shop:80"})
    await host.intent.published.publish(PortNumber(8080, 80), network="plait/host", service="shop")
    await asyncio.sleep(2)
    assert faults(host) == ["container-replies-lost"]


@in_virtual_time
async def test_an_earlier_container_has_its_egress_after_a_boot_if_an_isolated_network_joins_first(host):
    async def saved_container(sandbox):
        return saved

    await host.intent.networks.create("isolated", subnets=["10.3.0.0/24"])
    await host.docker.create_network("isolated", "10.3.0.0/24")
    web = await with_bridge(host, "isolated", "front")
    (saved,) = msgspec.convert(await host.docker._answer(["containers", "json"]), list[ListedContainer])
    host.bridge.saved_container, host.docker.root = saved_container, None
    host.docker.crash()
    await asyncio.sleep(60)
    assert (web.state, await is_closed(host), bool(web.endpoints["front"]["Gateway"])) == (
        "running",
        False,
        True,
    )


@in_virtual_time
async def test_a_recreated_container_does_not_evade_a_rule_for_the_bridge(host):
    host.bridge.rules = ["-A INPUT -i docker_gwbridge -j DROP"]
    await host.docker.stop(await with_bridge(host, "front"), remove=True)
    await host.docker.create_network("later", "10.3.0.0/24")
    web = await start(host, "front", "later")
    assert (await is_closed(host), faults(host)) == (True, ["container-no-egress"])
    await host.check_quiet()
    shop = await start(host, "later", name="shop", published=8080)
    assert ("misses the host uplink" in shop.error, await host.published()) == (True, {})
    host.bridge.rules = []
    await restart(host.docker, web)
    assert (await is_closed(host), "container-no-egress" in faults(host)) == (False, False)


@pytest.mark.parametrize("is_readable", [True, False])
@in_virtual_time
async def test_a_new_container_is_held_back_by_a_rule_for_its_port_or_an_unread_firewall(host, is_readable):
    async def rules_for_gateway(prefixes, ports):
        if not is_readable:
            raise OSError("no nft")
        return [f"-A INPUT --dport {port.host_port} -j DROP" for port in ports]

    host.bridge.rules_for_gateway = rules_for_gateway
    await start(host, "front")
    assert await is_closed(host) != is_readable
    shop = await start(host, "front", name="shop", published=8080)
    assert ("firewall" in shop.error, await host.published()) == (True, {})


@in_virtual_time
async def test_a_container_that_is_held_back_is_no_problem_if_another_driver_gives_it_egress(host):
    host.bridge.rules = ["-A INPUT -i docker_gwbridge -j DROP"]
    web, gateway = await start(host, "front"), host.agent.plugin.gateway
    await gateway.follow(await gateway._site.docker_engine().container(web.id), has_foreign_egress=True)
    assert (faults(host), await is_closed(host)) == ([], True)


@in_virtual_time
async def test_a_rule_for_the_bridge_holds_nothing_back_on_a_new_host(host):
    host.bridge.rules = ["-A INPUT -i docker_gwbridge -j DROP"]
    mark_if_new(memory := SwitchMemory(None))
    host.agent.engine.change(from_disk(memory.load()))
    web = await start(host, "front", published=8080)
    assert (web.error, await is_closed(host), faults(host)) == ("", False, [])
