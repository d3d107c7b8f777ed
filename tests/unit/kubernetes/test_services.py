"""Services and EndpointSlices in the store."""

import pytest
from tests.lab.kubernetes.objects import namespace, pod, policy, service
from tests.unit.manifest.stores import apply, revision

from plait.compile import compile_all
from plait.flows.flow import Flow
from plait.flows.pipeline import Table
from plait.intent import egress
from plait.intent.external.snat_addresses import claim_exit
from plait.intent.lookup.reading import read_of_host
from plait.model.codec import encode
from plait.model.entities import Endpoint, LiveHost
from plait.model.routing.host_uplink import PHYSICAL
from plait.model.services import Affinity
from plait.store import keys
from plait.store.api import Put
from plait_kubernetes.services import MAX_FORMER_ADDRESSES

CHOICES = {Table.BACKEND, Table.ENTER_BACKEND}
"""The tables that choose a backend at a ClusterIP and at a NodePort."""


def web(name="shop/web", address="10.96.0.80", **spec):
    ports = spec.pop("ports", [{"name": "http", "port": 80, "targetPort": "http"}])
    return service(name, {}, *ports, clusterIPs=[address] if isinstance(address, str) else address, **spec)


def endpoints(name, port, *found, family="IPv4"):
    metadata = {"name": name, "namespace": "shop", "labels": {"kubernetes.io/service-name": "web"}}
    ports = [{"name": "http", "port": port}]
    return {
        "kind": "EndpointSlice",
        "metadata": metadata,
        "addressType": family,
        "ports": ports,
        "endpoints": list(found) or None,
    }


def endpoint(address, pod_name=None, **conditions):
    target = {"targetRef": {"kind": "Pod", "namespace": "shop", "name": pod_name}} if pod_name else {}
    return {"addresses": [address], "conditions": conditions} | target


async def backends(world):
    """Return each backend's target port, negative if it is drained, by its first address."""
    found = (each.backend for each in (await world.intent.services.state("web.shop.svc")).backends)
    return {each.ips[0]: each.ports[0].target * (-1 if each.is_draining else 1) for each in found}


async def test_endpoints_become_backends_with_their_own_targets(world):
    a, b, c = [await world.start(pod(f"shop/{each}", "h1")) for each in "abc"]
    world.apply(
        web(address=["10.96.0.80", "fd00:96::80"], sessionAffinity="ClientIP", internalTrafficPolicy="Local"),
        endpoints(
            "old", 8080, endpoint(a.ips[0], "a"), endpoint(c.ips[0], "c", ready=False), endpoint("192.0.2.7")
        ),
        endpoints("old6", 8080, endpoint(a.ips[1], "a"), family="IPv6"),
        endpoints("new", 8081, endpoint(b.ips[0], "b")),
        endpoints("empty", 1),
        endpoints("names", 80, endpoint("example.com"), family="FQDN"),
    )
    assert await world.sync() == {}
    assert await backends(world) == {a.ips[0]: 8080, b.ips[0]: 8081, c.ips[0]: -8080, "192.0.2.7": 8080}
    stored = await world.intent.services.get("web.shop.svc")
    assert (stored.ips, stored.affinity, stored.is_local) == (
        ("10.96.0.80", "fd00:96::80"),
        Affinity.CLIENT,
        True,
    )
    settled = await revision(world.intent)
    await world.sync()
    assert await revision(world.intent) == settled


async def test_terminating_pods_take_connections_only_without_a_ready_one(world):
    a, b = [await world.start(pod(f"shop/{each}", "h1")) for each in "ab"]
    ending = endpoint(a.ips[0], "a", ready=False, serving=True, terminating=True)
    for is_ready, wanted in ((True, [-80, 80]), (False, [80, -80])):
        world.apply(
            web(), endpoints("all", 80, ending, endpoint(b.ips[0], "b", ready=is_ready, serving=is_ready))
        )
        await world.sync()
        assert await backends(world) == dict(zip((a.ips[0], b.ips[0]), wanted, strict=True))


async def test_an_address_that_has_left_its_pod_is_no_backend(world):
    other = await world.start(pod("shop/other", "h1"))
    world.apply(pod("shop/a", "h1"), web())
    world.apply(endpoints("all", 80, endpoint(other.ips[0], "gone"), endpoint("10.244.9.9", "a")))
    await world.sync()
    assert await backends(world) == {}


async def test_addresses_and_node_ports_pass_to_other_services_in_one_round(world):
    def both(one, other):
        for name, number in (("shop/web", one), ("shop/tasks", other)):
            world.apply(web(name, f"10.96.0.{number}", ports=[{"port": 80, "nodePort": 30000 + number}]))

    for order in ((1, 2), (2, 1)):
        both(*order)
        assert await world.sync() == {}
    stored = await world.intent.services.get("web.shop.svc")
    assert (stored.ips, (await world.intent.published.get("k8s.30002-tcp")).service) == (
        ("10.96.0.2",),
        stored.id,
    )
    world.apply(web(address="10.96.0.2", ports=[{"port": 81, "nodePort": 30002}]), web("shop/tasks", "None"))
    assert await world.sync() == {}
    assert [(each.number, each.target_port) for each in await world.intent.published.list()] == [(30002, 81)]
    assert len(await world.intent.services.list()) == 1


async def test_a_refused_service_is_removed_and_the_others_stay(world):
    world.apply(
        web(), web("shop/fine", "10.96.0.81", externalIPs=["192.0.2.1"]), web("shop/far", "10.97.0.1")
    )
    await world.sync()
    world.apply(web(ports=[{"name": f"p{each}", "port": each} for each in range(1, 130)]))
    refusals = await world.sync()
    assert "129 ports" in refusals["Service shop/web"]
    assert "ClusterIP 10.97.0.1 lies outside 10.96.0.0/16" in refusals["Service shop/far"]
    assert "externalIPs" in refusals["Service shop/fine"]
    assert [each.name for each in await world.intent.services.list()] == ["fine.shop.svc"]


async def test_a_cluster_ip_with_leading_zeros_is_refused(world):
    world.apply(web(address="10.96.0.080"), web("shop/fine", "10.96.0.81"))
    assert "10.96.0.080" in (await world.sync())["Service shop/web"]
    assert [each.name for each in await world.intent.services.list()] == ["fine.shop.svc"]


async def test_pruning_a_project_leaves_the_objects_of_kubernetes(world):
    place = "n" * 63
    port = await world.start(pod("shop/a", "h1"))
    await world.intent.ports.set(port.id, device="p0123-012345678")
    world.apply(namespace(place), web(f"{place}/{'s' * 63}", "10.96.0.2"))
    world.apply(
        web(ports=[{"name": "http", "port": 80, "nodePort": 30080}]),
        endpoints("all", 80, endpoint("192.0.2.7")),
    )
    world.apply(policy("shop/a", {}, ingress=[{"from": [{"ipBlock": {"cidr": "192.0.2.0/24"}}]}]))
    assert await world.sync() == {}
    await world.intent.ports.delete("host-h2")
    await world.intent.ports.set("host-h1", device="p0123-abcdefabc")
    settled = await revision(world.intent)
    report = await apply(world.intent, "{}", prune=True)
    assert await revision(world.intent) == settled, report


async def test_an_endpoint_that_leaves_is_drained_without_udp_and_addresses_do_not_pile_up(world):
    a = await world.start(pod("shop/a", "h1"))
    world.apply(web(ports=[{"name": "dns", "port": 53, "protocol": "UDP"}, {"name": "http", "port": 80}]))
    ports = {"ports": [{"name": "dns", "port": 53}, {"name": "http", "port": 80}]}
    many = [endpoint(f"192.0.2.{each}") for each in range(1, 30)]
    for found in ([endpoint(a.ips[0], "a"), endpoint("10.244.9.9"), *many], [endpoint("192.0.2.99")], []):
        world.apply(endpoints("all", 0, *found) | ports)
        assert await world.sync() == {}
    left = await backends(world)
    assert list(left.values()) == [-80] * (1 + MAX_FORMER_ADDRESSES)
    assert {a.ips[0], "192.0.2.99"} < left.keys()
    assert "10.244.9.9" not in left
    settled = await revision(world.intent)
    await world.sync()
    assert await revision(world.intent) == settled


def balancer(name, number, *ingress, **spec):
    status = {"loadBalancer": {"ingress": ingress}}
    return web(f"shop/{name}", f"10.96.0.{number}", type="LoadBalancer", **spec) | {"status": status}


async def test_the_addresses_of_load_balancers_are_published_or_refused(world):
    world.apply(
        balancer("a", 1, {"ip": "192.0.2.1"}, {"ip": "2001:DB8::"}, loadBalancerSourceRanges=[" 10.0.0.1/8"]),
        balancer("b", 2, {"ip": "192.0.2.2", "ipMode": "Proxy"}, {"hostname": "lb.example"}),
        balancer("c", 3, {"ip": "192.0.2.1"}),
        balancer("d", 4, {"ip": "0.0.0.0"}),
        balancer("e", 5, {"ip": "192.0.2.5"}, loadBalancerSourceRanges=["010.0.0.0/8"]),
        balancer("f", 6, {"ip": "192.0.2.06"}),
    )
    refusals = await world.sync()
    for name, words in zip("cdef", ("shop/a has", "routed to 0.0.0.0", "010.0", "2.06"), strict=True):
        assert words in refusals.pop(f"Service shop/{name}")
    assert refusals == {}
    published = await world.intent.published.list()
    assert {(*each.listen, each.host_number, *each.routed_from) for each in published} == {
        (each, 80, "10.0.0.0/8") for each in ("192.0.2.1", "2001:db8::")
    }
    settled = await revision(world.intent)
    await world.sync()
    assert await revision(world.intent) == settled


@pytest.mark.parametrize(("affinity", "tables"), [("None", CHOICES), ("ClientIP", set())])
async def test_the_kernels_datapath_chooses_a_pod_by_a_select_group_unless_by_affinity(
    world, affinity, tables
):
    pods = {name: await world.start(pod(f"shop/{name}", "h1")) for name in "ab"}
    ports = [{"name": "http", "port": 80, "nodePort": 30080}]
    found = (endpoint(port.ips[0], name) for name, port in pods.items())
    world.apply(web(ports=ports, type="NodePort", sessionAffinity=affinity), endpoints("all", 8080, *found))
    assert await world.sync() == {}
    here = LiveHost(name="h1", vtep="192.0.2.1", datapath="system", uplinks=(PHYSICAL,))
    await world.store.commit((), [Put(keys.host("h1"), encode(here))])
    await claim_exit(world.store, "h1", (await egress.enable_host_uplink(world.store)).id)
    stored = await read_of_host(world.store, "h1")
    stored.announce(
        Endpoint(
            network=port.network, port=port.id, mac=port.mac, ips=port.ips, host="h1", sequence=port.sequence
        )
        for port in pods.values()
    )
    flows = (Flow(key, entry.instructions) for key, entry in compile_all(stored.view("h1")).flows.items())
    assert {flow.table for flow in flows if "group:" in str(flow)} & CHOICES == tables
