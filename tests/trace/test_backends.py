"""Backends by address, with ports of their own, and of local services. The world is `outside_scene`'s."""

import pytest
from msgspec.structs import replace
from tests.trace.scenes.outside_scene import (
    CLIENT,
    EXIT_MAC,
    EXITS,
    FLOATING,
    FLOATING_MAC,
    UPLINK,
    A,
    B,
    C,
    Hosts,
    Inside,
    X,
    of,
    view_of,
)

from plait.apps import mappings
from plait.flows import packet as packets
from plait.flows.address_numbers import mac_number
from plait.flows.packet import Packet
from plait.flows.punt import Punt
from plait.flows.trace import Delivered, End
from plait.flows.tracker import ends_of as tracked_ends
from plait.model.entities import FixedAddress, Network
from plait.model.routing.external import Publication, RouterGateway, V6Egress
from plait.model.routing.host_uplink import PHYSICAL
from plait.model.routing.routers import Router, StaticRoute
from plait.model.security.policy import Protocol
from plait.model.services import Backend, BackendHealth, Check, HealthCheck, Service, ServicePort
from plait.model.view.lens import Lens
from plait.model.view.records import Change, Uplinks

from .test_outside import address, arrived, changed, ends_of, from_inside, from_outside, out, reason_of, tcp
from .test_published_services import PUBLISHED, backend
from .test_published_services import SHOP as ONE_PORT

both = pytest.mark.parametrize("version", [4, 6])
SHOP = replace(ONE_PORT, ports=(*ONE_PORT.ports, ServicePort(Protocol.TCP, 443, 8443)))
VIP = SHOP.ips[0], SHOP.ips[1]
MACHINE = "192.0.2.7", "2001:db8:7::7"


def at(*ips: str, slot: int = 0) -> Backend:
    return Backend(service="shop", ips=ips, slots=(slot,))


def changes(*things: Service | Backend | Publication | Router | Network) -> tuple[Change, ...]:
    return tuple(Change(type(each), each.id, each) for each in (SHOP, PUBLISHED, *things))


def hosts_with(*things: Service | Backend | Publication | Router) -> Hosts:
    """The simulator's hash always chooses the first slot."""
    return Hosts({"h1": changes(*things), "h2": changes(*things)})


def ask(hosts: Hosts, client: Inside, version: int, port: int = 80) -> End:
    packet = from_inside(client, tcp(address(client, version), 5000, of(version, VIP), port))
    return hosts.sent(client.host, client.ofport or 0, changed(packet, eth_dst=mac_number(SHOP.mac)))[1]


def answer_to(packet: Packet) -> Packet:
    ends, family = tracked_ends(packet.fields), "ipv6" if "ipv6_src" in packet.fields else "ipv4"
    turned = {f"{family}_src": ends.target, f"{family}_dst": ends.source}
    return changed(packet, **turned, tcp_src=ends.target_port, tcp_dst=ends.source_port, nw_ttl=64)


def goes_to(packet: Packet, target: str, port: int) -> bool:
    return ends_of(packet)[2:] == ends_of(tcp(target, 0, target, port))[2:]


def delivered(end: End, endpoint: Inside) -> Packet:
    assert isinstance(end, Delivered), end
    assert (end.ofport, end.packet.fields["eth_dst"]) == (endpoint.ofport, mac_number(endpoint.mac))
    return end.packet


@both
@pytest.mark.parametrize("client", [A, C, X], ids=["SNAT", "floating IP", "routed IPv6"])
def test_a_client_reaches_a_machine_outside_and_gets_answers_from_the_service(
    version: int, client: Inside
) -> None:
    twin = tuple(FixedAddress(f"twin{each}", of(each, VIP)) for each in (4, 6))
    service = replace(SHOP, network="twin", addresses=twin) if client is X else SHOP
    hosts, own = hosts_with(service, at(*MACHINE)), address(client, version)
    seen_as = of(version, FLOATING) if client is C else own if (client, version) == (X, 6) else None
    for _ in range(2):
        left = out(ask(hosts, client, version))
        assert ends_of(left)[0] == ends_of(tcp(seen_as or of(version, EXITS["h1"]), 0, own, 0))[0]
        assert goes_to(left, of(version, MACHINE), 8080)
        mac = FLOATING_MAC[version] if client is C else EXIT_MAC["h1"]
        _, end = hosts.sent("h1", UPLINK, from_outside(mac, answer_to(left)))
        assert ends_of(arrived(end, client)) == ends_of(tcp(of(version, VIP), 80, own, 5000))


@both
def test_an_address_in_the_network_leads_to_its_endpoint_also_from_that_endpoint(version: int) -> None:
    hosts, own = hosts_with(at(B.ip, B.ip6)), address(B, version)
    assert ends_of(delivered(ask(hosts, A, version), B)) == ends_of(tcp(address(A, version), 5000, own, 8080))
    answer = changed(from_inside(B, tcp(own, 8080, address(A, version), 5000)), eth_dst=mac_number(A.mac))
    back = delivered(hosts.sent("h2", 1, answer)[1], A)
    assert ends_of(back) == ends_of(tcp(of(version, VIP), 80, address(A, version), 5000))
    assert ends_of(delivered(ask(hosts, B, version), B)) == ends_of(tcp(of(version, VIP), 5000, own, 8080))


def routed_by(hop: Inside) -> Router:
    routes = (StaticRoute("192.0.2.0/24", (hop.ip,)), StaticRoute("2001:db8:7::/64", (hop.ip6,)))
    gateway = RouterGateway(network="wan", v6=V6Egress.NAT66)
    return Router(id="r1", name="r1", vni=1001, gateway=gateway, routes=routes)


@both
def test_a_static_route_leads_to_its_next_hop_also_from_that_next_hop(version: int) -> None:
    hosts, machine = hosts_with(at(*MACHINE), routed_by(B)), of(version, MACHINE)
    assert ends_of(arrived(ask(hosts, A, version), B)) == ends_of(
        tcp(address(A, version), 5000, machine, 8080)
    )
    assert ends_of(delivered(ask(hosts, B, version), B)) == ends_of(
        tcp(of(version, VIP), 5000, machine, 8080)
    )


def enter(hosts: Hosts, version: int) -> End:
    asking = tcp(of(version, CLIENT), 5000, of(version, EXITS["h1"]), 8088)
    return hosts.sent("h1", UPLINK, from_outside(EXIT_MAC["h1"], asking))[1]


@both
def test_a_published_port_reaches_a_machine_outside_from_the_hosts_address(version: int) -> None:
    hosts, host = hosts_with(at(*MACHINE)), of(version, EXITS["h1"])
    for _ in range(2):
        left = out(enter(hosts, version))
        assert goes_to(left, of(version, MACHINE), 8080)
        assert (ends_of(left)[0], left.fields["nw_ttl"]) == (ends_of(tcp(host, 0, host, 0))[0], 63)
        _, end = hosts.sent("h1", UPLINK, from_outside(EXIT_MAC["h1"], answer_to(left)))
        assert ends_of(out(end)) == ends_of(tcp(host, 8088, of(version, CLIENT), 5000))


@both
def test_an_endpoint_reaches_a_machine_by_its_own_hosts_published_port(version: int) -> None:
    hosts, host, own = hosts_with(at(*MACHINE)), of(version, EXITS["h1"]), address(A, version)
    for _ in range(2):
        left = out(hosts.sent("h1", 1, from_inside(A, tcp(own, 5000, host, 8088)))[1])
        assert goes_to(left, of(version, MACHINE), 8080)
        _, end = hosts.sent("h1", UPLINK, from_outside(EXIT_MAC["h1"], answer_to(left)))
        assert ends_of(arrived(end, A)) == ends_of(tcp(host, 8088, own, 5000))


@both
def test_a_published_port_reaches_an_endpoint_by_its_address(version: int) -> None:
    for each in (A, B):
        entered = arrived(enter(hosts_with(at(each.ip, each.ip6)), version), each)
        assert ends_of(entered) == ends_of(tcp(of(version, CLIENT), 5000, address(each, version), 8080))


CHECKED = replace(SHOP, health=HealthCheck(Check.TCP))


@pytest.mark.parametrize(
    ("verdicts", "chosen"),
    [
        ({}, B),
        ({B: ("h2", False)}, C),
        ({C: ("h1", True)}, C),
        ({B: ("gone", True), C: ("h1", True)}, C),
        ({B: ("h2", True), C: ("h1", True)}, B),
        ({B: ("gone", False), C: ("h1", False)}, B),
    ],
)
def test_an_unchecked_address_gets_connections_only_if_no_checked_one_lives(verdicts, chosen: Inside) -> None:
    healths = (
        BackendHealth(service="shop", port=each.ip, host=host, is_alive=is_alive)
        for each, (host, is_alive) in verdicts.items()
    )
    delivered(ask(hosts_with(CHECKED, at(B.ip), at(C.ip, slot=1), *healths), A, 4), chosen)


@both
@pytest.mark.parametrize("inside", [(at(*MACHINE), routed_by(B))])
def test_a_published_port_skips_an_address_that_is_routed_inside(
    version: int, inside: tuple[Backend | Router, ...]
) -> None:
    assert reason_of(enter(hosts_with(*inside), version)) is Punt.NO_PORT
    arrived(enter(hosts_with(*inside, backend(A, 1)), version), A)


@pytest.mark.parametrize(
    ("target", "port", "passes"),
    [("192.0.2.7", 53, True), ("192.0.2.7", 4789, False), ("198.19.64.9", 53, False)],
)
def test_the_guards_of_the_host_uplink_hold_for_an_address(target: str, port: int, passes: bool) -> None:
    service = replace(SHOP, ports=(ServicePort(Protocol.UDP, 80, port),))
    uplink = Network(id="wan", name="wan", vni=900, physical=PHYSICAL)
    there = changes(service, replace(PUBLISHED, protocol=Protocol.UDP), at(target), uplink)
    hosts = Hosts({"h1": (*there, Change(Uplinks, "", Uplinks(((PHYSICAL, UPLINK),))))})
    asking = from_outside(EXIT_MAC["h1"], packets.udp(1, 2, CLIENT[0], EXITS["h1"][0], 8088))
    assert isinstance(hosts.sent("h1", UPLINK, asking)[1], Delivered) is passes
    if port == 4789:
        inside = from_inside(A, packets.udp(1, 2, A.ip, VIP[0], 80))
        assert not isinstance(hosts.sent("h1", 1, inside)[1], Delivered)


@both
def test_a_backend_serves_only_its_own_ports_at_its_own_targets(version: int) -> None:
    own = replace(backend(B, 0), ports=(ServicePort(Protocol.TCP, 80, 9000),))
    hosts, client = hosts_with(own, backend(C, 1)), address(A, version)
    assert goes_to(delivered(ask(hosts, A, version), B), address(B, version), 9000)
    answer = changed(from_inside(B, tcp(address(B, version), 9000, client, 5000)), eth_dst=mac_number(A.mac))
    back = delivered(hosts.sent("h2", 1, answer)[1], A)
    assert ends_of(back) == ends_of(tcp(of(version, VIP), 80, client, 5000))
    assert goes_to(delivered(ask(hosts, A, version, 443), C), address(C, version), 8443)
    assert goes_to(arrived(enter(hosts, version), B), address(B, version), 9000)


@both
def test_a_port_that_no_backend_serves_is_refused(version: int) -> None:
    hosts = hosts_with(replace(backend(B, 0), ports=(ServicePort(Protocol.TCP, 443, 9443),)))
    assert reason_of(ask(hosts, A, version)) is Punt.NO_PORT
    assert reason_of(enter(hosts, version)) is Punt.NO_PORT


def test_udp_connections_are_flushed_by_the_backends_own_target() -> None:
    service = replace(SHOP, ports=(ServicePort(Protocol.UDP, 53, 53), ServicePort(Protocol.UDP, 54, 54)))
    own = replace(at(MACHINE[0]), ports=(ServicePort(Protocol.UDP, 53, 5353),))
    (found,) = mappings.udp_connections(Lens(view_of("h1", *changes(service, own))), "shop", living=True)
    assert (found.original.dst_port, found.reply.src, found.reply.src_port) == (53, MACHINE[0], 5353)


LOCAL = replace(SHOP, is_local=True)


@both
def test_a_local_service_gives_clients_inside_only_the_backends_of_their_host(version: int) -> None:
    hosts = hosts_with(LOCAL, backend(B, 0), at(*MACHINE, slot=1), backend(C, 2))
    delivered(ask(hosts, A, version), C)
    arrived(enter(hosts, version), B)
    assert reason_of(ask(hosts_with(LOCAL, backend(B, 0), at(*MACHINE, slot=1)), A, version)) is Punt.NO_PORT


def test_an_address_is_local_if_the_host_or_one_of_its_endpoints_has_it() -> None:
    hosts = hosts_with(LOCAL, at("172.16.0.2"), at("172.16.0.1", slot=1))
    assert goes_to(out(ask(hosts, A, 4)), "172.16.0.1", 8080)
    assert goes_to(out(ask(hosts, B, 4)), "172.16.0.2", 8080)
    delivered(ask(hosts_with(LOCAL, at(B.ip), at(C.ip, slot=1)), A, 4), C)


@both
@pytest.mark.ci
def test_a_service_prefers_local_backends_and_falls_back_for_each_port(version: int) -> None:
    far, near = (replace(SHOP, prefers_local=True), backend(B, 0)), backend(C, 1)
    delivered(ask(hosts_with(*far, near), A, version), C)
    delivered(ask(hosts_with(*far), A, version), B)
    for unfit in (replace(near, is_draining=True), replace(near, ports=SHOP.ports[-1:])):
        delivered(ask(hosts_with(*far, unfit), A, version), B)
