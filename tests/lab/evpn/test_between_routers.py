"""Symmetric IRB: routers lead to endpoints of networks that are not here: in a rack, in another cluster."""

from contextlib import ExitStack
from functools import partial

import pytest
from tests.lab.evpn.fabric import Fabric, assert_talk
from tests.lab.spreading import CLIENTS, listening, spread

from plait.flows.pipeline import Table
from plait.intent import Intent
from plait.intent.ports.port_spec import PortSpec
from plait.lab.endpoint import Endpoint
from plait.lab.errors import CommandError
from plait.lab.frontend import Frontend
from plait.lab.host import plait_command
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until
from plait.model.security.policy import Action
from plait.store.open import open_store

pytestmark = pytest.mark.slow

VNI, TARGETS = 5000, ("65000:5000",)
"""The VNI and targets of all routers here: they belong to one tenant."""


GREEN_GATEWAYS = "10.1.0.1", "fd00:11::1"
NARROW_BYTES = 1300


async def make_routed(intent: Intent, name: str, vni: int, *subnets: str) -> list[str]:
    """A network with a router that tells and learns; returned are its gateways."""
    network = await intent.networks.create(name, vni=vni, subnets=subnets)
    router = await intent.routers.create(name, vni=VNI)
    await intent.routers.set(name, import_targets=TARGETS, export_targets=TARGETS)
    subnet_ids = [subnet.id for subnet in await intent.subnets.list(network.id)]
    return [(await intent.interfaces.add(router.id, subnet)).address for subnet in subnet_ids]


def lead_out(end: Endpoint, gateways: list[str]) -> None:
    for gateway in gateways:
        end.exec("ip", "route", "add", "default", "via", gateway)


@pytest.fixture(scope="module")
def green(fabric: Fabric) -> Endpoint:
    """An endpoint behind a router, on a host of this cluster."""
    prefixes = "10.1.0.0/24", "fd00:11::/64"
    gateways = fabric.lab.frontend.run(lambda intent: make_routed(intent, "green", 7001, *prefixes))
    end = fabric.lab.endpoint("green-1", network="green", host="h1")
    lead_out(end, gateways)
    return end


def test_a_router_and_a_rack_lead_to_each_other_s_endpoints_until_these_go(
    fabric: Fabric, green: Endpoint
) -> None:
    rack, switch = fabric.rack, green.host.switch
    addresses = "192.168.50.10/24", "fd00:50::10/64"
    boxed = fabric.lab.plain_endpoint("boxed", "h3", mac="02:aa:00:00:00:05", addresses=addresses)
    rack.route(boxed, "192.168.50.1/24", "fd00:50::1/64", vni=VNI)
    assert_talk(green, boxed)
    for question, address in (("why", boxed.v4), ("trace", boxed.v6)):
        output = green.host.run(plait_command(), question, green.name, address)
        assert f"at VTEP {rack.host.address}" in output
    assert "the switch agrees" in output
    pings = Pinger(green.namespace, [boxed.v4, boxed.v6], interval_s=0.002).start()
    green.host.kill_agent()
    green.host.start_agent(reach="evpn")
    fabric.lab.wait_ready("h1")
    assert pings.wait_answered(100)
    assert pings.stop(wait_s=10).lost == 0
    assert green.host.ask("status")["sent"] == 0
    assert green.host.ask("audit")["differences"] == []
    assert_known_by_gateways(boxed, green)
    assert_shared_by_leaves(fabric, green, boxed)
    boxed.delete()
    wait_until(lambda: "192.168.50.0/24" not in str(switch.flows()), "h1 forgets the rack's prefix")
    beside = fabric.lab.endpoint("green-2", network="green", host="h1")
    wait_until(lambda: beside.v4 in rack.ask("show ip route"), "the rack hears of an endpoint")
    beside.delete()
    wait_until(lambda: beside.v4 not in rack.ask("show ip route"), "the rack forgets it")


def assert_shared_by_leaves(fabric: Fabric, green: Endpoint, boxed: Endpoint) -> None:
    """Another router of the rack leads to the same prefixes, until it says that it does not any more."""
    leaf, switch = fabric.leaf, green.host.switch
    twin = fabric.lab.plain_endpoint("twin", "h5", mac="02:aa:00:00:00:08", addresses=boxed.plug.addresses)
    leaf.route(twin, "192.168.50.1/24", "fd00:50::1/64", vni=VNI)

    def ways() -> int:
        return switch.ofctl("dump-flows", "br-int", f"table={Table.NEXT_HOP}").count(leaf.host.address)

    wait_until(lambda: green.v4 in leaf.ask("show ip route"), "the leaf knows the way back")
    wait_until(lambda: green.v6 in leaf.ask("show ipv6 route"), "the leaf knows the way back by IPv6")
    wait_until(lambda: ways() == 2, "h1 has both ways, of both families")
    wait_until(lambda: green.host.has_next_hops(leaf.host.address), "h1 knows the leaf's MAC")
    pings = Pinger(green.namespace, [boxed.v4, boxed.v6], interval_s=0.002).start()
    with ExitStack() as stack:
        sockets = {
            version: stack.enter_context(listening([boxed, twin], address, version))
            for version, address in ((4, boxed.v4), (6, boxed.v6))
        }
        assert min(spread(green, sockets[4], boxed.v4, 4)) > 0
        assert min(spread(green, sockets[6], boxed.v6, 6)) > 0
        leaf.unroute("192.168.50.0/24", "fd00:50::/64")
        wait_until(lambda: ways() == 0, "h1 has one way")
        assert spread(green, sockets[4], boxed.v4, 4) == [CLIENTS, 0]
        assert spread(green, sockets[6], boxed.v6, 6) == [CLIENTS, 0]
    assert pings.wait_answered(100)
    assert pings.stop(wait_s=10).lost == 0
    twin.delete()


def assert_known_by_gateways(boxed: Endpoint, green: Endpoint) -> None:
    """Behind the rack's router, our gateways are as any others: they answer, and say what is wrong."""
    lab = green.lab

    async def make_narrow(intent: Intent) -> list[str]:
        await intent.groups.create("open", ingress=Action.ALLOW)
        network = await intent.networks.create(
            "narrow", mtu_bytes=NARROW_BYTES, subnets=("10.3.0.0/24", "fd00:13::/64")
        )
        subnets = [subnet.id for subnet in await intent.subnets.list(network.id)]
        return [(await intent.interfaces.add("green", subnet)).address for subnet in subnets]

    gateways = lab.frontend.run(make_narrow)
    narrow = lab.endpoint("narrow-1", network="narrow", host="h1", groups=("open",))
    lead_out(narrow, gateways)
    for gateway, target, headers in zip(gateways, narrow.addresses, (28, 48), strict=True):
        wait_until(partial(boxed.reaches, gateway), f"{gateway} answers {boxed.name}")
        assert boxed.ping(gateway).lost == 0
        hops = boxed.exec("traceroute", "-n", "-q", "1", "-w", "2", "-m", "5", target).splitlines()[1:]
        assert [hop.split()[1] for hop in hops[1:]] == [gateway, target]
        size = str(NARROW_BYTES + 1 - headers)
        with pytest.raises(CommandError, match=rf"mtu[=:] ?{NARROW_BYTES}"):
            boxed.exec("ping", "-c", "2", "-i", "0.2", "-W", "2", "-M", "do", "-s", size, target)
    narrow.delete()


def test_an_endpoint_of_a_network_that_the_rack_shares_is_reached_by_its_router(
    fabric: Fabric, green: Endpoint
) -> None:
    """The rack tells of it with two labels: its network's, where green is not, and the routers'."""
    racked = fabric.racked("racked-2", "02:aa:00:00:00:07", 107)
    lead_out(racked, ["10.0.0.254", "fd00:10::fe"])
    assert_talk(green, racked)
    racked.delete()


def test_routers_of_two_clusters_without_a_common_store_lead_to_each_other_s_endpoints(
    fabric: Fabric, green: Endpoint
) -> None:
    """The other cluster is one host, which has a store of its own, and the reflector as its GoBGP."""
    host = fabric.lab.host("h4")
    store = f"sqlite://{host.directory}/other.db"
    other = Frontend(partial(open_store, store))
    prefixes = "10.2.0.0/24", "fd00:12::/64"
    gateways = other.run(lambda intent: make_routed(intent, "red", 7002, *prefixes))
    other.run(lambda intent: intent.hosts.create(host.name))
    addresses = "10.2.0.10", "fd00:12::a"
    mac = "02:aa:00:00:00:06"
    prefixed = (f"{addresses[0]}/24", f"{addresses[1]}/64")
    red = fabric.lab.plain_endpoint("red-1", host.name, mac=mac, addresses=prefixed)
    lead_out(red, gateways)
    device = red.device
    spec = PortSpec(name="red-1", network="red", host=host.name, mac=mac, addresses=addresses, device=device)
    port = other.run(lambda intent: intent.ports.create(spec))
    host.start_agent(store=store, reach="evpn")
    assert_talk(green, red)
    for gateway in GREEN_GATEWAYS:
        assert red.ping(gateway).lost == 0
    other.run(lambda intent: intent.ports.delete(port.id))
    wait_until(lambda: addresses[0] not in str(green.host.switch.flows()), "h1 forgets the other's endpoint")
    host.kill_agent()
    red.delete()
    other.close()
