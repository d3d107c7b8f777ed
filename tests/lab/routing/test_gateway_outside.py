"""A gateway outside of its subnet: endpoints get a route to it, and it routes as any other."""

from pathlib import Path

import pytest
from tests.lab.assignment.clients import bare, udhcpc
from tests.lab.conftest import MakeContainer, MakeEndpoint
from tests.lab.frontends.test_plugging import plug, unplug
from tests.lab.routing.conftest import Routed

from plait.intent import Intent
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.model.entities import Network

GATEWAYS = {4: "192.0.2.1", 6: "2001:db8::1"}


@pytest.fixture
def home(routed: Routed) -> Network:
    """A network whose gateways lie outside of its subnets, on a router with another network."""
    router = routed.router()
    home = routed.network(1)

    async def move_gateways(intent: Intent) -> None:
        for subnet in await intent.subnets.list(home.id):
            await intent.subnets.set(subnet.id, gateway=GATEWAYS[subnet.version])
            await intent.interfaces.add(router.id, subnet.id)

    routed.run(move_gateways)
    return home


@pytest.fixture
def other(routed: Routed, home: Network) -> Endpoint:
    """An endpoint of the other network."""
    return routed.endpoint(routed.network(2, routed.routers[0]), "h2")


def test_a_container_has_routes_by_its_gateways(
    lab: Lab, home: Network, other: Endpoint, container: MakeContainer
) -> None:
    namespace, host = container(), lab.host("h1")
    plugged = plug(host, "inside", network=home.id, namespace=namespace)
    lab.journal.plugged(vni=home.vni, mac=plugged["mac"], at=host.address)
    for address in (*GATEWAYS.values(), other.v4, other.v6):
        pinger = Pinger(Path(namespace).name, [address], interval_s=0.14)
        assert pinger.is_answered(tries=10), address
    unplug(host, "inside")


def test_a_guest_gets_them_by_dhcp(
    home: Network, other: Endpoint, endpoint: MakeEndpoint, tmp_path: Path
) -> None:
    guest = endpoint(home, "h1")
    bare(guest)
    with udhcpc(guest, tmp_path) as client:
        lease = client.until("bound")
    assert lease["router"] == GATEWAYS[4]
    routes = lease["staticroutes"].split()
    for destination, hop in zip(routes[::2], routes[1::2], strict=True):
        way = ("scope", "link") if hop == "0.0.0.0" else ("via", hop)
        guest.exec("ip", "route", "replace", destination, "dev", "eth0", *way)
    assert guest.ping(GATEWAYS[4]).lost == 0
    assert guest.reaches(other.v4)
