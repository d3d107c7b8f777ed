"""The range of Services follows the API server, and a node accepts a wider private route."""

import asyncio
import json
from contextlib import closing, suppress
from ipaddress import ip_network

import pytest
from tests.lab.kubernetes.objects import namespace, service
from tests.unit.kubernetes.world import World

from plait.frontends.host_networks import refuse_overlaps
from plait.net.devices.links import LinkUnusable, Reached
from plait.runtime.tasks import closed_after, until_one_ends
from plait_kubernetes import network
from plait_kubernetes.api import Api, ApiFailed, Watches
from plait_kubernetes.objects import KINDS

K3S, KUBEADM = "10.43.0.0/16", "10.96.0.0/12"


def cidr(name, *prefixes):
    return {"kind": "ServiceCIDR", "metadata": {"name": name}, "spec": {"cidrs": prefixes}}


def at(address, name="web"):
    return service(f"shop/{name}", {}, {"port": 80}, clusterIPs=[address])


async def set_up(*objects, services=()):
    world = World()
    await network.create(world.intent, (), services)
    world.apply(namespace("shop"), *objects)
    return world


async def routed(world):
    prefixes = {each.prefix for each in (await world.intent.routers.state(network.ROUTER)).interfaces}
    assert prefixes == {each.prefix for each in await world.intent.subnets.list()}
    return prefixes - {*network.DEFAULT_PODS}


@pytest.mark.parametrize("guess", [(), (KUBEADM,)])
async def test_the_api_servers_range_is_served_also_after_a_wrong_guess(guess):
    world = await set_up(cidr("kubernetes", K3S), at("10.43.0.1"), services=guess)
    assert await world.sync() == {}
    assert await routed(world) == {K3S}


async def test_further_ranges_come_and_go_without_touching_a_service():
    world = await set_up(cidr("kubernetes", K3S), at("10.43.0.1"))
    await world.sync()
    before = await world.intent.services.get("web.shop.svc")
    world.apply(cidr("wider", "10.42.0.0/15"), at("10.42.0.9", "more"))
    assert await world.sync() == {}
    await network.create(world.intent, (), [K3S])
    assert await routed(world) == {K3S, "10.42.0.0/16"}
    world.delete("ServiceCIDR", "wider")
    await world.sync()
    assert await routed(world) == {K3S, "10.42.0.0/16"}
    world.delete("Service", "shop/more")
    await world.sync()
    assert (await routed(world), await world.intent.services.list()) == ({K3S}, [before])


@pytest.mark.parametrize(
    ("first", "wider"), [("10.96.0.0/30", "10.96.0.0/27"), ("fd00:96::/126", "fd00:96::/123")]
)
async def test_each_address_of_a_widened_range_is_served(first, wider):
    world = await set_up(cidr("kubernetes", first))
    await world.sync()
    addresses = [str(address) for address in ip_network(wider).hosts()]
    world.apply(
        cidr("wider", wider), *(at(address, f"s{number}") for number, address in enumerate(addresses))
    )
    assert await world.sync() == {}
    assert {service.ips[0] for service in await world.intent.services.list()} == {*addresses}


async def test_an_old_server_gets_kubeadms_range_or_the_one_that_the_report_asks_for():
    world = await set_up(at("None", "headless"), at("10.96.0.1"))
    assert (await world.sync(), await routed(world)) == ({}, {KUBEADM})
    world = await set_up(at("10.43.0.1"))
    assert "node --services" in (await world.sync())["Service shop/web"]
    await network.create(world.intent, (), [K3S])
    assert (await world.sync(), await routed(world)) == ({}, {K3S})


async def test_a_range_that_overlaps_the_pods_is_reported():
    world = await set_up(cidr("kubernetes", "10.244.8.0/24"))
    assert "overlaps" in (await world.sync())["ServiceCIDR kubernetes"]


@pytest.mark.parametrize(
    ("pods", "services", "warns"),
    [
        (["10.100.0.0/16"], [], True),
        (["10.100.0.0/16"], [K3S], False),
        ([], [], False),
        ([], [KUBEADM], False),
    ],
)
async def test_pods_in_kubeadms_range_get_a_warning_until_the_services_range_is_known(pods, services, warns):
    intent = World().intent
    await network.create(intent, pods, services)
    assert (f"10.100.0.0/16 overlaps {KUBEADM}" in (await network.range_warning(intent) or "")) == warns


def test_only_kubernetes_takes_its_ranges_out_of_a_wider_route_by_a_gateway():
    def route(prefix, *, has_gateway=True):
        return [Reached(prefix, "eth1", is_on_link=not has_gateway, has_gateway=has_gateway)]

    refuse_overlaps("default/pods", [K3S], route("10.0.0.0/8"))
    for name, routes in (
        ("web", route("10.0.0.0/8")),
        ("pods", route("10.0.0.0/8", has_gateway=False)),
        ("pods", route(K3S)),
        ("pods", route("10.43.1.0/24")),
    ):
        with pytest.raises(LinkUnusable, match="overlaps"):
            refuse_overlaps(f"default/{name}", [K3S], routes)


def api_of(server, folder):
    url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    parts = {"cluster": {"server": url}, "user": {"token": "t"}, "context": {"cluster": "a", "user": "a"}}
    config = {f"{part}s": [{"name": "a", part: value}] for part, value in parts.items()}
    (folder / "config").write_text(json.dumps(config | {"current-context": "a"}))
    return Api(folder / "config")


async def test_an_error_inside_a_watch_is_a_failure_to_retry(tmp_path):
    async def answer(reader, writer):
        with closing(writer):
            await reader.readuntil(b"\r\n\r\n")
            event = {"type": "ERROR", "object": {"kind": "Status", "message": "too old", "code": 410}}
            writer.write(f"HTTP/1.0 200 -\r\n\r\n{json.dumps(event)}\n".encode())

    async with (
        await asyncio.start_server(answer, "127.0.0.1", 0) as server,
        closed_after(api_of(server, tmp_path)) as api,
    ):
        with pytest.raises(ApiFailed, match="too old"):
            await api.watch(next(iter(KINDS)), "1", print)


@pytest.mark.ci
@pytest.mark.parametrize(("status", "ranges"), [(200, [(K3S,)]), (403, []), (404, [])])
async def test_a_controller_also_leads_if_the_server_lacks_or_forbids_the_ranges(tmp_path, status, ranges):
    wake, watched = asyncio.Event(), []

    async def answer(reader, writer):
        with closing(writer), suppress(asyncio.IncompleteReadError, ConnectionError):
            request = await reader.readuntil(b"\r\n\r\n")
            if b"watch=" in request:
                watched.append(request)
                wake.set()
                await reader.read()
                return
            is_asked = b" /apis/networking.k8s.io/v1/servicecidrs" in request
            body = {"metadata": {"resourceVersion": "1"}, "items": [cidr("kubernetes", K3S)] * is_asked}
            head = f"HTTP/1.0 {status if is_asked else 200} -\r\nContent-Type: application/json\r\n\r\n"
            writer.write((head + json.dumps(body)).encode())

    async def until_listed():
        while watches.cluster() is None or len(watched) < len(KINDS) - (status != 200):
            await wake.wait()
            wake.clear()

    async with (
        await asyncio.start_server(answer, "127.0.0.1", 0) as server,
        closed_after(api_of(server, tmp_path)) as api,
    ):
        await api.probe()
        watches = Watches(api, wake)
        await until_one_ends(until_listed(), *map(watches.follow, KINDS))
    assert [each.spec.cidrs for each in watches.cluster().servicecidrs] == ranges
