"""Packets to routers' own addresses and floating IPs that begin behind a router, or end in a VLAN."""

import pytest
from tests.trace.scenes.outside_scene import CLIENT, FLOATING, UPLINK, A, B, C, Inside, X, of

from plait.flows import packet as packets
from plait.flows.packet import Packet
from plait.flows.trace import Answered, Delivered
from plait.model.entities import Network
from plait.model.routing.external import RouterGateway, V6Egress
from plait.model.routing.routers import Router
from plait.model.view.records import Attachment, Change, Uplinks

from .test_gateway_hosts import OWN, OWN_MAC, router, watching, world
from .test_gateway_routes import routing
from .test_outside import address, arrived, both, ends_of, from_inside, from_outside, out, tcp

LAN = UPLINK + 1


def ping(source: str, destination: str) -> Packet:
    return packets.echo_request(1, 2, source, destination)


@both
@pytest.mark.parametrize("by", ["h1", "h2"])
@pytest.mark.parametrize("is_routed", [True, False])
@pytest.mark.ci
def test_a_routers_external_address_answers_its_own_endpoints(is_routed: bool, by: str, version: int) -> None:
    hosts = world(routing(by) if is_routed else router(by))
    _, end = hosts.sent("h1", 1, from_inside(A, ping(address(A, version), of(version, OWN))))
    assert isinstance(end, Answered)


@both
def test_a_routers_external_address_answers_another_router_of_its_gateway_host(version: int) -> None:
    other = Router(id="r2", name="r2", vni=1002, gateway=RouterGateway(network="wan", v6=V6Egress.NAT66))
    hosts, own = world(router("h1"), Change(Router, "r2", other)), address(X, version)
    _, end = hosts.sent("h1", 3, from_inside(X, ping(own, of(version, OWN))))
    assert ends_of(arrived(end, X)) == ends_of(ping(of(version, OWN), own))


@both
def test_a_routers_internal_address_answers_from_outside_only_without_snat(version: int) -> None:
    asking = from_outside(OWN_MAC, ping(of(version, CLIENT), of(version, ("10.1.0.1", "fd00:1::1"))))
    assert isinstance(world(routing("h2")).sent("h2", UPLINK, asking)[1], Answered)
    assert not isinstance(world(router("h2")).sent("h2", UPLINK, asking)[1], Answered)


@pytest.mark.parametrize("client", [A, B])
def test_a_floating_ip_answers_an_endpoint_of_its_own_router_without_snat(client: Inside) -> None:
    hosts = world(routing("h1"))
    asking = from_inside(client, tcp(client.ip, 4000, FLOATING[0], 80))
    seen = arrived(hosts.sent(client.host, client.ofport or 0, asking)[1], C)
    assert ends_of(seen) == ends_of(tcp(OWN[0], 4000, C.ip, 80))
    _, end = hosts.sent("h1", 2, from_inside(C, tcp(C.ip, 80, OWN[0], 4000)))
    assert ends_of(arrived(end, client)) == ends_of(tcp(FLOATING[0], 80, client.ip, 4000))


@pytest.mark.parametrize("by", ["h1", "h2"])
def test_an_endpoint_in_a_vlan_answers_from_the_address_that_was_asked_beside_a_floating_ip(by: str) -> None:
    vlan = Change(Network, "web", Network(id="web", name="web", vni=100, physical="lan"))
    uplinks = Change(Uplinks, "", Uplinks((("lan", LAN), ("wan", UPLINK))))
    without_endpoints = (*watching("h2"), Change(Attachment, B.name, None))
    hosts = world(routing(by), vlan, uplinks, h2=without_endpoints)
    _, end = hosts.sent(by, UPLINK, from_outside(OWN_MAC, tcp(CLIENT[0], 4000, C.ip, 80)))
    if isinstance(end, Delivered) and end.ofport == LAN:
        _, end = hosts.sent("h1", LAN, end.packet)
    arrived(end, C)
    answer = tcp(C.ip, 80, CLIENT[0], 4000)
    assert ends_of(out(hosts.sent("h1", 2, from_inside(C, answer))[1])) == ends_of(answer)
