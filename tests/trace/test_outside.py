"""The fate of packets that leave for outside and come from there. The world is `outside_scene`'s."""

import msgspec
import pytest
from tests.trace.scenes import outside_scene
from tests.trace.scenes.outside_scene import (
    CLIENT,
    EXIT_MAC,
    EXITS,
    FLOATING,
    FLOATING_MAC,
    GATEWAY_MAC,
    ROUTER_MAC,
    UPLINK,
    A,
    B,
    C,
    Hosts,
    Inside,
    X,
    compiled,
    of,
    view_of,
)

from plait.compile import compile_all
from plait.flows import packet as packets
from plait.flows.address_numbers import mac_number
from plait.flows.packet import Packet
from plait.flows.pipeline import Table
from plait.flows.punt import Punt
from plait.flows.trace import Answered, Delivered, Dropped, End, Punted, Sent
from plait.flows.tracker import Tracker
from plait.model.entities import AddressPair, Endpoint, FixedAddress, LiveHost, Network, Port, Subnet
from plait.model.routing.external import (
    FIRST_SHARED_PORT,
    FloatingAddress,
    HostSnatAddresses,
    Publication,
    RouterGateway,
    V6Egress,
)
from plait.model.routing.routers import Router, RouterInterface, StaticRoute
from plait.model.security.policy import Action, Direction, Group, Rule
from plait.model.view.numbering import renumber
from plait.model.view.records import (
    Attachment,
    Change,
    Claim,
    EarlierAddresses,
    HostServices,
    LearnedAddresses,
    Neighbour,
    Subscription,
    Tunnels,
    Uplinks,
    ViewRecord,
)

both = pytest.mark.parametrize("version", [4, 6])
ROUTER, GATEWAY = mac_number(ROUTER_MAC), mac_number(GATEWAY_MAC)


def address(endpoint: Inside, version: int) -> str:
    return of(version, (endpoint.ip, endpoint.ip6))


def changed(packet: Packet, **fields: int) -> Packet:
    return Packet({**packet.fields, **fields}, packet.size_bytes)


def tcp(source: str, source_port: int, target: str, port: int, **options: int) -> Packet:
    return changed(packets.tcp(1, 2, source, target, port), tcp_src=source_port, **options)


def ends_of(packet: Packet) -> tuple[int, ...]:
    family = "ipv6" if "ipv6_src" in packet.fields else "ipv4"
    names = (f"{family}_src", "tcp_src", f"{family}_dst", "tcp_dst")
    return tuple(packet.fields.get(name, 0) for name in names)


def from_inside(endpoint: Inside, packet: Packet) -> Packet:
    return changed(packet, eth_src=mac_number(endpoint.mac), eth_dst=ROUTER)


def from_outside(mac: str, packet: Packet) -> Packet:
    return changed(packet, eth_src=GATEWAY, eth_dst=mac_number(mac))


def out(end: End) -> Packet:
    """Return the packet that left by the uplink, to the gateway."""
    assert isinstance(end, Delivered), end
    assert end.ofport == UPLINK
    assert end.packet.fields["eth_dst"] == GATEWAY
    return end.packet


def arrived(end: End, endpoint: Inside) -> Packet:
    """Return the packet that arrived at an endpoint, as from its router."""
    assert isinstance(end, Delivered), end
    assert end.ofport == endpoint.ofport
    assert (end.packet.fields["eth_src"], end.packet.fields["eth_dst"]) == (ROUTER, mac_number(endpoint.mac))
    return end.packet


def reason_of(end: End) -> Punt:
    assert isinstance(end, Punted), end
    return Punt(end.userdata[0])


@both
def test_a_floating_address_is_its_endpoints_both_ways(version: int) -> None:
    hosts, client, floating = Hosts(), of(version, CLIENT), of(version, FLOATING)
    to_it = from_outside(FLOATING_MAC[version], tcp(client, 5000, floating, 22))
    host, end = hosts.sent("h1", UPLINK, to_it)
    seen = arrived(end, C)
    assert (host, ends_of(seen)) == ("h1", ends_of(tcp(client, 5000, address(C, version), 22)))
    assert seen.fields["nw_ttl"] == to_it.fields["nw_ttl"] - 1
    answer = from_inside(C, tcp(address(C, version), 22, client, 5000))
    assert ends_of(out(hosts.sent("h1", 2, answer)[1])) == ends_of(tcp(floating, 22, client, 5000))
    asking = from_inside(C, tcp(address(C, version), 6000, client, 80))
    left = out(hosts.sent("h1", 2, asking)[1])
    assert ends_of(left) == ends_of(tcp(floating, 6000, client, 80))
    assert left.fields["eth_src"] == mac_number(FLOATING_MAC[version])
    back = from_outside(FLOATING_MAC[version], tcp(client, 80, floating, 6000))
    assert ends_of(arrived(hosts.sent("h1", UPLINK, back)[1], C)) == ends_of(
        tcp(client, 80, address(C, version), 6000)
    )


def test_an_address_with_two_floating_ips_uses_that_of_the_router_it_sends_to() -> None:
    uplink, router_mac, floating_mac = UPLINK + 1, "02:99:00:00:00:03", "02:f0:00:00:00:05"
    place = {"network": "wan2", "subnet": "wan24", "address": "192.0.2.100", "mac": floating_mac}
    on_web = {"network": "web", "subnet": "web4", "prefix": "10.1.0.0/24", "address": "10.1.0.254"}
    second = (
        Network(id="wan2", name="wan2", vni=901, physical="wan2"),
        Subnet(id="wan24", name="wan24", network="wan2", prefix="192.0.2.0/24", gateway="192.0.2.1"),
        Neighbour("wan2", "192.0.2.1", GATEWAY_MAC),
        Router(id="r3", name="r3", vni=1003, gateway=RouterGateway(network="wan2")),
        RouterInterface(router="r3", mac=router_mac, **on_web),
        HostSnatAddresses(host="h1", network="wan2", mac="02:ee:00:00:00:21"),
        FloatingAddress(id="g", name="g", port="c", port_network="web", inside=C.ip, **place),
    )
    uplinks = Change(Uplinks, "", Uplinks((("wan", UPLINK), ("wan2", uplink))))
    hosts = Hosts({"h1": (uplinks, *(Change(type(each), each.id, each) for each in second))})
    ways = (
        (UPLINK, ROUTER, FLOATING[0], FLOATING_MAC[4], 5000),
        (uplink, mac_number(router_mac), "192.0.2.100", floating_mac, 5001),
    )
    for ofport, router, floating, mac, number in ways:
        _, end = hosts.sent("h1", ofport, from_outside(mac, tcp(CLIENT[0], number, floating, 22)))
        assert isinstance(end, Delivered), end
        assert (end.ofport, end.packet.fields["eth_src"]) == (C.ofport, router)
        assert ends_of(end.packet) == ends_of(tcp(CLIENT[0], number, C.ip, 22))
        for own in (22, 6000):  # the reply, and a new connection
            sent = changed(from_inside(C, tcp(C.ip, own, CLIENT[0], number)), eth_dst=router)
            _, end = hosts.sent("h1", 2, sent)
            assert isinstance(end, Delivered), end
            assert end.ofport == ofport
            assert ends_of(end.packet) == ends_of(tcp(floating, own, CLIENT[0], number))


def test_two_tenants_with_one_address_leave_as_their_host_and_get_each_their_own_answers() -> None:
    hosts, client = Hosts(), CLIENT[0]
    assert A.ip == X.ip
    left = {
        endpoint.name: out(
            hosts.sent(
                "h1", endpoint.ofport or 0, from_inside(endpoint, tcp(endpoint.ip, 40000, client, 80))
            )[1]
        )
        for endpoint in (A, X)
    }
    assert [ends_of(each)[:2] for each in left.values()] == [
        ends_of(tcp(EXITS["h1"][0], port, client, 80))[:2] for port in (40000, FIRST_SHARED_PORT)
    ]
    for endpoint in (A, X):
        port = left[endpoint.name].fields["tcp_src"]
        back = from_outside(EXIT_MAC["h1"], tcp(client, 80, EXITS["h1"][0], port))
        seen = arrived(hosts.sent("h1", UPLINK, back)[1], endpoint)
        assert ends_of(seen) == ends_of(tcp(client, 80, endpoint.ip, 40000))
        again = out(
            hosts.sent(
                "h1", endpoint.ofport or 0, from_inside(endpoint, tcp(endpoint.ip, 40000, client, 80))
            )[1]
        )
        assert again.fields["tcp_src"] == port


def test_ipv6_is_translated_where_the_router_wants_it_and_routed_where_not() -> None:
    hosts, client = Hosts(), CLIENT[1]
    left = out(hosts.sent("h1", 1, from_inside(A, tcp(A.ip6, 40000, client, 80)))[1])
    assert ends_of(left) == ends_of(tcp(EXITS["h1"][1], 40000, client, 80))
    routed = out(hosts.sent("h1", 3, from_inside(X, tcp(X.ip6, 40000, client, 80)))[1])
    assert ends_of(routed) == ends_of(tcp(X.ip6, 40000, client, 80))
    assert routed.fields["eth_src"] == mac_number(EXIT_MAC["h1"])
    to_it = from_outside(EXIT_MAC["h1"], tcp(client, 5000, X.ip6, 22))
    assert ends_of(arrived(hosts.sent("h1", UPLINK, to_it)[1], X)) == ends_of(to_it)


@both
@pytest.mark.parametrize(("endpoint", "number"), [(A, 8080), (B, 8081)])
@pytest.mark.parametrize("entry", ["h1", "h2"])
def test_a_published_port_is_at_every_host_with_the_clients_address(
    version: int, endpoint: Inside, number: int, entry: str
) -> None:
    hosts, client = Hosts(), of(version, CLIENT)
    at = of(version, EXITS[entry])
    host, end = hosts.sent(entry, UPLINK, from_outside(EXIT_MAC[entry], tcp(client, 5000, at, number)))
    seen = arrived(end, endpoint)
    assert (host, ends_of(seen)) == (
        endpoint.host,
        ends_of(tcp(client, 5000, address(endpoint, version), 80)),
    )
    assert seen.fields["nw_ttl"] == 63
    answer = from_inside(endpoint, tcp(address(endpoint, version), 80, client, 5000))
    host, end = hosts.sent(endpoint.host, endpoint.ofport or 0, answer)
    assert (host, ends_of(out(end))) == (entry, ends_of(tcp(at, number, client, 5000)))
    assert out(end).fields["eth_src"] == mac_number(EXIT_MAC[entry])


@both
def test_a_port_published_at_one_host_is_not_at_another(version: int) -> None:
    for entry in ("h1", "h2"):
        hosts = Hosts()
        packet = packets.udp(1, 2, of(version, CLIENT), of(version, EXITS[entry]), 9000)
        _, end = hosts.sent(entry, UPLINK, from_outside(EXIT_MAC[entry], packet))
        assert isinstance(end, Delivered if entry == "h2" else Dropped)


@both
@pytest.mark.parametrize("number", [8080, 8081])
def test_published_ports_are_reached_from_inside_too(version: int, number: int) -> None:
    hosts, at, target = Hosts(), of(version, EXITS["h1"]), A if number == 8080 else B
    asking = from_inside(C, tcp(address(C, version), 40000, at, number))
    host, end = hosts.sent("h1", 2, asking)
    seen = arrived(end, target)
    floating = of(version, FLOATING)
    assert ends_of(seen) == ends_of(tcp(floating, 40000, address(target, version), 80))
    answer = from_inside(target, tcp(address(target, version), 80, floating, 40000))
    host, end = hosts.sent(target.host, target.ofport or 0, answer)
    assert (host, ends_of(arrived(end, C))) == ("h1", ends_of(tcp(at, number, address(C, version), 40000)))


@both
def test_an_endpoint_reaches_its_own_published_port(version: int) -> None:
    hosts, at, own = Hosts(), of(version, EXITS["h1"]), address(A, version)
    _, end = hosts.sent("h1", 1, from_inside(A, tcp(own, 40000, at, 8080)))
    seen = arrived(end, A)
    assert ends_of(seen) == ends_of(tcp(at, 40000, own, 80))
    _, end = hosts.sent("h1", 1, from_inside(A, tcp(own, 80, at, 40000)))
    assert ends_of(arrived(end, A)) == ends_of(tcp(at, 8080, own, 40000))


@both
def test_a_floating_address_is_reached_from_inside(version: int) -> None:
    hosts, floating, own = Hosts(), of(version, FLOATING), address(A, version)
    _, end = hosts.sent("h1", 1, from_inside(A, tcp(own, 40000, floating, 22)))
    as_whom = of(version, EXITS["h1"])
    assert ends_of(arrived(end, C)) == ends_of(tcp(as_whom, 40000, address(C, version), 22))
    _, end = hosts.sent("h1", 2, from_inside(C, tcp(address(C, version), 22, as_whom, 40000)))
    assert ends_of(arrived(end, A)) == ends_of(tcp(floating, 22, own, 40000))


def test_a_floating_address_of_a_shared_address_is_at_the_port_that_has_that() -> None:
    shared, client, view = "10.1.0.200", CLIENT[0], view_of("h1")
    floating, ports = view.get(FloatingAddress, "f4"), [view.get(Port, each.name) for each in (A, C)]
    assert floating is not None
    replace = msgspec.structs.replace
    changes = [Change(FloatingAddress, "f4", replace(floating, port="a", inside=shared))]
    for port in ports:
        assert port is not None
        changes.append(Change(Port, port.id, replace(port, address_pairs=(AddressPair(f"{shared}/32"),))))
    for holder in (A, C):
        hosts = Hosts({"h1": (*changes, Change(Claim, holder.name, Claim(holder.name, (shared,))))})
        _, end = hosts.sent("h1", UPLINK, from_outside(FLOATING_MAC[4], tcp(client, 5000, FLOATING[0], 22)))
        assert ends_of(arrived(end, holder)) == ends_of(tcp(client, 5000, shared, 22))
        answer = from_inside(holder, tcp(shared, 22, client, 5000))
        _, end = hosts.sent("h1", holder.ofport or 0, answer)
        assert ends_of(out(end)) == ends_of(tcp(FLOATING[0], 22, client, 5000))


@both
def test_a_stopped_port_s_floating_ip_does_not_serve_a_port_that_has_learned_its_address(
    version: int,
) -> None:
    inside, client, public = address(C, version), of(version, CLIENT), of(version, FLOATING)
    neighbour = msgspec.structs.replace(view_of("h1").get(Port, "a"), security=False)
    learned = LearnedAddresses("a", ((inside, neighbour.mac),))
    stopped = (
        Change(Attachment, "c", None),
        Change(Port, "a", neighbour),
        Change(LearnedAddresses, "a", learned),
    )
    hosts = Hosts({"h1": stopped})
    _, end = hosts.sent("h1", UPLINK, from_outside(FLOATING_MAC[version], tcp(client, 5000, public, 22)))
    assert isinstance(end, Dropped)
    _, end = hosts.sent("h1", 1, from_inside(A, tcp(inside, 4000, client, 80)))
    assert ends_of(out(end))[0] == ends_of(tcp(of(version, EXITS["h1"]), 4000, client, 80))[0]


def test_a_floating_ip_serves_the_port_that_has_learned_a_virtual_ip_from_before_the_upgrade() -> None:
    inside = address(C, 4)
    holder = msgspec.structs.replace(view_of("h1").get(Port, "a"), security=False)
    changes = (
        Change(Attachment, "c", None),
        Change(Port, "a", holder),
        Change(LearnedAddresses, "a", LearnedAddresses("a", ((inside, holder.mac),))),
        Change(EarlierAddresses, "", EarlierAddresses(frozenset({(holder.network, inside)}))),
    )
    request = from_outside(FLOATING_MAC[4], tcp(CLIENT[0], 5000, FLOATING[0], 22))
    arrived(Hosts({"h1": changes}).sent("h1", UPLINK, request)[1], A)


def test_a_floating_ip_serves_a_declared_virtual_ip_that_its_port_has_learned() -> None:
    shared, view, replace = "10.1.0.200", view_of("h1"), msgspec.structs.replace
    holder = replace(view.get(Port, "a"), security=False, address_pairs=(AddressPair(f"{shared}/32"),))
    changes = (
        Change(FloatingAddress, "f4", replace(view.get(FloatingAddress, "f4"), inside=shared)),
        Change(Port, "a", holder),
        Change(LearnedAddresses, "a", LearnedAddresses("a", ((shared, holder.mac),))),
    )
    request = from_outside(FLOATING_MAC[4], tcp(CLIENT[0], 5000, FLOATING[0], 22))
    arrived(Hosts({"h1": changes}).sent("h1", UPLINK, request)[1], A)


@both
def test_an_endpoint_reaches_its_own_floating_address(version: int) -> None:
    hosts, floating, own = Hosts(), of(version, FLOATING), address(C, version)
    _, end = hosts.sent("h1", 2, from_inside(C, tcp(own, 40000, floating, 22)))
    assert ends_of(arrived(end, C)) == ends_of(tcp(floating, 40000, own, 22))
    _, end = hosts.sent("h1", 2, from_inside(C, tcp(own, 22, floating, 40000)))
    assert ends_of(arrived(end, C)) == ends_of(tcp(floating, 22, own, 40000))


@pytest.mark.ci
def test_endpoint_with_routed_ipv6_gets_replies_from_outside_addresses_that_lead_inside() -> None:
    """By the routers inside the answer would come as one of somebody whom it did not ask."""
    router = Router(id="r1", name="r1", vni=1001, gateway=RouterGateway(network="wan", v6=V6Egress.ROUTED))
    routed = (Change(Router, "r1", router),)
    for asked, number, target, port in (
        (FLOATING[1], 22, C, 22),
        (EXITS["h1"][1], 8081, B, 80),
        (EXITS["h1"][1], 8080, A, 80),
    ):
        hosts = Hosts({"h1": routed, "h2": routed})
        _, end = hosts.sent("h1", 1, from_inside(A, tcp(A.ip6, 40000, asked, number)))
        as_whom = EXITS["h1"][1]
        assert ends_of(arrived(end, target)) == ends_of(tcp(as_whom, 40000, target.ip6, port))
        answer = from_inside(target, tcp(target.ip6, port, as_whom, 40000))
        _, end = hosts.sent(target.host, target.ofport or 0, answer)
        assert ends_of(arrived(end, A)) == ends_of(tcp(asked, number, A.ip6, 40000))


def test_unique_local_addresses_leave_as_their_host_unless_all_are_routed() -> None:
    for local, seen_as in ((V6Egress.NAT66, EXITS["h1"][1]), (None, A.ip6)):
        gateway = RouterGateway(network="wan", v6=V6Egress.ROUTED, v6_local=local)
        hosts = Hosts({"h1": (Change(Router, "r1", Router(id="r1", name="r1", vni=1001, gateway=gateway)),)})
        _, end = hosts.sent("h1", 1, from_inside(A, tcp(A.ip6, 40000, CLIENT[1], 80)))
        assert ends_of(out(end)) == ends_of(tcp(seen_as, 40000, CLIENT[1], 80))


def test_an_endpoint_s_global_address_is_routed_while_its_unique_local_one_is_translated() -> None:
    prefix, own = "2001:db8:7::/64", "2001:db8:7::a"
    gateway = RouterGateway(network="wan", v6=V6Egress.ROUTED, v6_local=V6Egress.NAT66)
    port = outside_scene.view_of("h1").get(Port, "a")
    records = (
        Router(id="r1", name="r1", vni=1001, gateway=gateway),
        Subnet(id="global", name="global", network="web", prefix=prefix),
        RouterInterface(
            router="r1",
            network="web",
            subnet="global",
            prefix=prefix,
            address="2001:db8:7::1",
            mac=ROUTER_MAC,
        ),
        msgspec.structs.replace(port, addresses=(*port.addresses, FixedAddress("global", own))),
    )
    hosts = Hosts({"h1": tuple(Change(type(each), each.id, each) for each in records)})
    for source, seen_as in ((A.ip6, EXITS["h1"][1]), (own, own)):
        _, end = hosts.sent("h1", 1, from_inside(A, tcp(source, 40000, CLIENT[1], 80)))
        assert ends_of(out(end)) == ends_of(tcp(seen_as, 40000, CLIENT[1], 80))


def test_endpoint_with_a_floating_address_replies_from_its_routed_one() -> None:
    router = Router(id="r1", name="r1", vni=1001, gateway=RouterGateway(network="wan", v6=V6Egress.ROUTED))
    hosts, question = Hosts({"h1": (Change(Router, "r1", router),)}), tcp(CLIENT[1], 5000, C.ip6, 80)
    arrived(hosts.sent("h1", UPLINK, from_outside(EXIT_MAC["h1"], question))[1], C)
    answer = tcp(C.ip6, 80, CLIENT[1], 5000)
    assert ends_of(out(hosts.sent("h1", 2, from_inside(C, answer))[1])) == ends_of(answer)


def test_the_router_that_a_packet_takes_decides_when_only_one_of_two_translates_ipv6() -> None:
    second = RouterInterface(
        router="r3",
        network="web",
        subnet="web6",
        prefix="fd00:1::/64",
        address="fd00:1::99",
        mac="02:99:00:00:00:03",
    )
    router = Router(id="r3", name="r3", vni=1003, gateway=RouterGateway(network="wan", v6=V6Egress.ROUTED))
    hosts = Hosts({"h1": (Change(Router, "r3", router), Change(RouterInterface, second.id, second))})
    left = out(hosts.sent("h1", 1, from_inside(A, tcp(A.ip6, 40000, CLIENT[1], 80)))[1])
    assert ends_of(left) == ends_of(tcp(EXITS["h1"][1], 40000, CLIENT[1], 80))
    arrived(hosts.sent("h1", UPLINK, from_outside(EXIT_MAC["h1"], tcp(CLIENT[1], 5000, A.ip6, 80)))[1], A)
    answer = tcp(A.ip6, 80, CLIENT[1], 5000)
    assert ends_of(out(hosts.sent("h1", 1, from_inside(A, answer))[1])) == ends_of(answer)


def test_endpoint_with_routed_ipv6_replies_from_its_own_address() -> None:
    hosts = Hosts()
    for asker in (FLOATING[1], CLIENT[1]):
        _, end = hosts.sent("h1", UPLINK, from_outside(EXIT_MAC["h1"], tcp(asker, 5000, X.ip6, 80)))
        assert ends_of(arrived(end, X)) == ends_of(tcp(asker, 5000, X.ip6, 80))
    _, end = hosts.sent("h1", 3, from_inside(X, tcp(X.ip6, 80, CLIENT[1], 5000)))
    assert ends_of(out(end)) == ends_of(tcp(X.ip6, 80, CLIENT[1], 5000))
    _, end = hosts.sent("h1", 3, from_inside(X, tcp(X.ip6, 80, FLOATING[1], 5000)))
    assert ends_of(arrived(end, C)) == ends_of(tcp(X.ip6, 80, C.ip6, 5000))


@both
@pytest.mark.ci
def test_neighbour_requests_from_outside_get_the_macs_of_local_addresses(version: int) -> None:
    asked = [(of(version, EXITS["h1"]), EXIT_MAC["h1"]), (of(version, FLOATING), FLOATING_MAC[version])]
    if version == 6:
        asked.append((X.ip6, EXIT_MAC["h1"]))
    gateway = of(version, ("198.51.100.1", "2001:db8:1::1"))
    for each, mac in asked:
        _, end = Hosts().sent("h1", UPLINK, packets.request(GATEWAY_MAC, gateway, each))
        assert isinstance(end, Answered), each
        assert end.packet.fields["arp_sha" if version == 4 else "nd_tll"] == mac_number(mac)
    for stranger in (of(version, EXITS["h2"]), of(version, (A.ip, A.ip6)) if version == 4 else B.ip6):
        _, end = Hosts().sent("h1", UPLINK, packets.request(GATEWAY_MAC, gateway, stranger))
        assert isinstance(end, Dropped), stranger


@both
def test_pings_of_the_hosts_address_are_answered_from_both_sides(version: int) -> None:
    at, client = of(version, EXITS["h1"]), of(version, CLIENT)
    for ttl in (1, 64):
        ping = changed(packets.echo_request(1, 2, client, at), nw_ttl=ttl)
        _, end = Hosts().sent("h1", UPLINK, from_outside(EXIT_MAC["h1"], ping))
        assert isinstance(end, Answered)
    _, end = Hosts().sent("h1", 1, from_inside(A, packets.echo_request(1, 2, address(A, version), at)))
    assert isinstance(end, Answered)


@both
@pytest.mark.parametrize("fields", [{"nw_ttl": 1}, {"nw_ttl": 0}])
@pytest.mark.ci
def test_the_sender_outside_gets_an_error_when_the_ttl_expires(version: int, fields: dict[str, int]) -> None:
    client = of(version, CLIENT)
    for mac, at, number in (
        (FLOATING_MAC[version], of(version, FLOATING), 22),
        (EXIT_MAC["h1"], of(version, EXITS["h1"]), 8080),
        (EXIT_MAC["h1"], of(version, EXITS["h1"]), 8081),
        (EXIT_MAC["h1"], of(version, EXITS["h1"]), 40000),
    ):
        _, end = Hosts().sent("h1", UPLINK, from_outside(mac, changed(tcp(client, 1, at, number), **fields)))
        assert reason_of(end) is Punt.TTL_EXPIRED


@both
@pytest.mark.ci
def test_the_sender_outside_gets_an_error_when_a_packet_does_not_fit_inside(version: int) -> None:
    client = of(version, CLIENT)
    for mac, at, number, mtu_bytes in (
        (FLOATING_MAC[version], of(version, FLOATING), 22, 1450),
        (EXIT_MAC["h1"], of(version, EXITS["h1"]), 8080, 1450),
        # The smallest of what the host's networks take: whose it is, is not known before it is translated.
        (EXIT_MAC["h1"], of(version, EXITS["h1"]), 40000, 1400),
    ):
        for size_bytes, is_punted in ((mtu_bytes, False), (mtu_bytes + 1, True)):
            packet = Packet(tcp(client, 1, at, number).fields, 14 + size_bytes)
            _, end = Hosts().sent("h1", UPLINK, from_outside(mac, packet))
            assert isinstance(end, Punted) is is_punted, (number, size_bytes)
            if is_punted:
                assert reason_of(end) is Punt.TOO_BIG


@both
@pytest.mark.ci
def test_frames_for_others_and_for_nobody_do_not_come_in(version: int) -> None:
    client = of(version, CLIENT)
    for mac, at in (
        ("02:aa:aa:aa:aa:aa", of(version, FLOATING)),
        (EXIT_MAC["h1"], of(version, FLOATING)),
        (EXIT_MAC["h1"], of(version, EXITS["h2"])),
        (EXIT_MAC["h1"], of(version, (C.ip, C.ip6))),
        (EXIT_MAC["h1"], of(version, EXITS["h1"])),
    ):
        _, end = Hosts().sent("h1", UPLINK, from_outside(mac, tcp(client, 1, at, 22)))
        assert isinstance(end, Dropped), (mac, at)


@both
def test_the_sender_gets_no_route_when_there_is_no_uplink(version: int) -> None:
    for gone in (Change(Uplinks, "", None), Change(HostSnatAddresses, "wan/h1", None)):
        hosts = Hosts({"h1": (gone,)})
        packet = from_inside(A, tcp(address(A, version), 1, of(version, CLIENT), 80))
        assert reason_of(hosts.sent("h1", 1, packet)[1]) is Punt.NO_ROUTE


@both
def test_a_host_without_an_uplink_answers_what_came_in_by_another(version: int) -> None:
    hosts = Hosts({"h2": (Change(Uplinks, "", None),)})
    at, client = of(version, EXITS["h1"]), of(version, CLIENT)
    _, end = hosts.sent("h1", UPLINK, from_outside(EXIT_MAC["h1"], tcp(client, 5000, at, 8081)))
    arrived(end, B)
    host, end = hosts.sent("h2", 1, from_inside(B, tcp(address(B, version), 80, client, 5000)))
    assert (host, ends_of(out(end))) == ("h1", ends_of(tcp(at, 8081, client, 5000)))


@both
def test_a_floating_address_that_is_taken_away_leaves_its_endpoint_with_the_hosts(version: int) -> None:
    hosts = Hosts({"h1": (Change(FloatingAddress, f"f{version}", None),)})
    left = out(
        hosts.sent("h1", 2, from_inside(C, tcp(address(C, version), 40000, of(version, CLIENT), 80)))[1]
    )
    assert ends_of(left)[0] == ends_of(tcp(of(version, EXITS["h1"]), 0, of(version, CLIENT), 0))[0]


@both
def test_nothing_leaves_with_an_address_that_it_has_not_outside(version: int) -> None:
    """A translation that found no free port leaves the packet as it is."""
    hosts = Hosts()
    flow = hosts.switches["h1"]
    packet = from_inside(A, tcp(address(A, version), 40000, of(version, CLIENT), 80))
    # Without a tracker nothing is translated.
    (end,) = flow.trace(packet, 1).ends
    assert isinstance(end, Dropped)
    assert Table(end.table) is Table.LEAVE


def test_packet_larger_than_the_outside_mtu_is_punted_when_networks_have_jumbo_frames() -> None:
    jumbo = (
        Change(LiveHost, "h1", LiveHost(name="h1", vtep="172.16.0.1", underlay_mtu_bytes=9000)),
        Change(LiveHost, "h2", LiveHost(name="h2", vtep="172.16.0.2", underlay_mtu_bytes=9000)),
        Change(Network, "web", Network(id="web", name="web", vni=100)),
    )
    hosts = Hosts({"h1": jumbo})
    for size_bytes, is_punted in ((1500, False), (1501, True)):
        packet = Packet(from_inside(A, tcp(A.ip, 1, CLIENT[0], 80)).fields, 14 + size_bytes)
        _, end = hosts.sent("h1", 1, packet)
        assert isinstance(end, Punted) is is_punted


@both
def test_outside_client_with_a_members_address_is_not_that_member(version: int) -> None:
    members = tuple(
        Change(Port, each.name, msgspec.structs.replace(port, groups=("g",)))
        for each in (A, C)
        if (port := outside_scene.view_of("h1").get(Port, each.name)) is not None
    )
    among = Rule(id="r", name="r", group="g", direction=Direction.INGRESS, remote_group="g")
    group = Group(id="g", name="g", ingress=Action.DENY)
    hosts = Hosts({"h1": (Change(Group, "g", group), Change(Rule, "r", among), *members)})
    own, there = address(A, version), address(C, version)
    direct = changed(tcp(own, 1, there, 22), eth_src=mac_number(A.mac), eth_dst=mac_number(C.mac))
    assert isinstance(hosts.sent("h1", 1, direct)[1], Delivered)
    spoofed = from_outside(FLOATING_MAC[version], tcp(own, 1, of(version, FLOATING), 22))
    _, end = hosts.sent("h1", UPLINK, spoofed)
    assert isinstance(end, Dropped)
    assert Table(end.table) is Table.INGRESS_RULES


@both
def test_a_routers_own_default_route_comes_before_its_gateway(version: int) -> None:
    everything = "0.0.0.0/0" if version == 4 else "::/0"
    gateway = RouterGateway(network="wan", v6=V6Egress.NAT66)
    route = StaticRoute(everything, (address(C, version),))
    router = Router(id="r1", name="r1", vni=1001, routes=(route,), gateway=gateway)
    hosts = Hosts({"h1": (Change(Router, "r1", router),)})
    packet = from_inside(A, tcp(address(A, version), 1, of(version, CLIENT), 80))
    assert ends_of(arrived(hosts.sent("h1", 1, packet)[1], C)) == ends_of(packet)
    # An address on the external network itself is nearer.
    on_link = of(version, ("198.51.100.77", "2001:db8:1::77"))
    packet = from_inside(A, tcp(address(A, version), 1, on_link, 80))
    assert reason_of(hosts.sent("h1", 1, packet)[1]) is Punt.UPLINK


@both
def test_packet_from_outside_is_punted_when_it_does_not_fit_into_a_tunnel(version: int) -> None:
    narrow = Network(id="wan", name="wan", vni=900, physical="wan", mtu_bytes=1300)
    hosts = Hosts({"h1": (Change(Network, "wan", narrow),)})
    for size_bytes, is_punted in ((1300, False), (1301, True)):
        asked = tcp(of(version, CLIENT), 1, of(version, EXITS["h1"]), 8081)
        packet = from_outside(EXIT_MAC["h1"], Packet(asked.fields, 14 + size_bytes))
        _, end = hosts.sent("h1", UPLINK, packet)
        assert isinstance(end, Punted) is is_punted
        if isinstance(end, Punted):
            assert end.packet.fields["eth_src"] == GATEWAY, "as it came, so that its sender gets the error"


@pytest.mark.ci
def test_flows_return_to_their_state_when_a_record_is_removed_and_added_again() -> None:
    records = (
        Uplinks,
        HostSnatAddresses,
        FloatingAddress,
        Publication,
        Network,
        Subnet,
        Router,
        RouterInterface,
        Neighbour,
    )
    whole, view = outside_scene.view_of("h1"), outside_scene.view_of("h1")
    compiler = compile_all(view)
    before = dict(compiler.flows)
    for record in (*records, Port, Attachment, Endpoint, LiveHost):
        for each in list(whole.all(record)):
            id = _id_of(each)
            for value in (None, each):
                dirty = view.apply([Change(record, id, value)])
                numbers = renumber(view, dirty)
                compiler.update(dirty | view.apply(numbers))
                assert compiler.flows == compile_all(view).flows, (record, id, value)
    assert compiler.flows == before


def _id_of(record: ViewRecord) -> str:
    match record:
        case Uplinks():
            return ""
        case Attachment() | Endpoint():
            return record.port
        case LiveHost():
            return record.name
        case _:
            assert not isinstance(record, (Tunnels, HostServices, Subscription, Claim))
            return record.id


def test_no_two_owners_claim_a_flow() -> None:
    for host in ("h1", "h2"):
        assert not compiled(host).conflicts()


def test_a_published_port_of_a_shared_address_follows_the_endpoint_that_announces_it() -> None:
    shared, view = "10.1.0.200", view_of("h1")
    own, remote = view.get(Port, "a"), view.get(Endpoint, "b")
    published = msgspec.structs.replace(
        view.get(Publication, "p8080"), port="c", inside=(shared,), is_shared=True
    )
    paired = msgspec.structs.replace(own, address_pairs=(AddressPair(f"{shared}/32"),))
    compiler = compile_all(view)

    def end_after(*changes: Change) -> End:
        compiler.update(view.apply(changes))
        assert dict(compiler.flows.items()) == dict(compile_all(view).flows.items())
        packet = from_outside(EXIT_MAC["h1"], tcp(CLIENT[0], 5000, EXITS["h1"][0], 8080))
        switch = outside_scene.switch_of(compiler)
        return outside_scene.the_end(switch.trace(packet, UPLINK, tracker=Tracker()))

    assert isinstance(end_after(Change(Port, "a", paired), Change(Publication, "p8080", published)), Dropped)
    seen = arrived(end_after(Change(Claim, "a", Claim("a", (shared,)))), A)
    assert ends_of(seen) == ends_of(tcp(CLIENT[0], 5000, shared, 80))
    moved = msgspec.structs.replace(remote, ips=(*remote.ips, shared))
    assert isinstance(end_after(Change(Claim, "a", None), Change(Endpoint, "b", moved)), Sent)

    learned = Change(LearnedAddresses, "a", LearnedAddresses("a", ((shared, own.mac),)))
    arrived(end_after(Change(Endpoint, "b", remote), learned), A)
    assert isinstance(end_after(Change(Port, "a", msgspec.structs.replace(own, security=False))), Dropped)
    arrived(end_after(Change(EarlierAddresses, "", EarlierAddresses(frozenset({(own.network, shared)})))), A)
