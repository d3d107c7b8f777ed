"""Packets that gateway hosts route, untranslated or by static routes. The world is `outside_scene`'s."""

import random

import pytest
from msgspec.structs import replace
from tests.trace.scenes.outside_scene import (
    CLIENT,
    FLOATING,
    GATEWAY_MAC,
    ROUTER_MAC,
    UPLINK,
    A,
    B,
    C,
    Inside,
    X,
    of,
    view_of,
)
from tests.trace.scenes.scene import known

from plait.compile import Compiler, compile_all
from plait.flows import packet as packets
from plait.flows.address_numbers import mac_number
from plait.flows.pipeline import Table
from plait.flows.trace import Answered, Delivered, Dropped
from plait.model.entities import Endpoint, FixedAddress, Network, Port, Subnet
from plait.model.routing.external import RouterGateway, V6Egress
from plait.model.routing.routers import Router, RouterInterface, StaticRoute
from plait.model.security.policy import Action, Direction, Group, Rule
from plait.model.view.numbering import renumber
from plait.model.view.records import Change, Uplinks
from plait.model.view.router_peers import peers

from .test_gateway_hosts import OWN, OWN_MAC, router, watching, world
from .test_outside import address, arrived, both, ends_of, from_inside, from_outside, out, tcp

PODS = ("10.244.1.0/24", "fd00:244::/64")
POD = ("10.244.1.5", "fd00:244::5")
NO_UPLINK = (*watching("h1"), Change(Uplinks, "", Uplinks()))


def routing(*hosts: str) -> Change:
    return router(*hosts, v6=V6Egress.ROUTED, snat=False)


def with_routes(of_router: Change, *routes: StaticRoute) -> Change:
    assert isinstance(of_router.value, Router)
    return Change(Router, of_router.id, replace(of_router.value, routes=routes))


class Behind(Inside, frozen=True):
    """An endpoint behind the second router."""

    @property
    def ip(self) -> str:
        return f"10.3.0.{self.number}"

    @property
    def ip6(self) -> str:
        return f"fd00:3::{self.number:x}"


D = Behind("d", "deep", 10, host="h1", ofport=4)
BACK = StaticRoute("10.3.0.0/24", ("10.1.0.99",)), StaticRoute("fd00:3::/64", ("fd00:1::99",))


def second_router(host: str) -> list[Change]:
    """Return the router inner, which is on web and on deep, and whose default routes lead to r1."""
    defaults = StaticRoute("0.0.0.0/0", ("10.1.0.1",)), StaticRoute("::/0", ("fd00:1::1",))
    records: list[Network | Router | Subnet | RouterInterface] = [
        Network(id="deep", name="deep", vni=300),
        Router(id="inner", name="inner", vni=1003, routes=defaults),
    ]
    for subnet, prefix, own in (
        ("deep4", "10.3.0.0/24", "10.3.0.1"),
        ("deep6", "fd00:3::/64", "fd00:3::1"),
        ("web4", "10.1.0.0/24", "10.1.0.99"),
        ("web6", "fd00:1::/64", "fd00:1::99"),
    ):
        network = subnet[:-1]
        mac = ROUTER_MAC if network == "deep" else "02:99:00:00:00:03"
        records.append(
            RouterInterface(
                router="inner", network=network, subnet=subnet, prefix=prefix, address=own, mac=mac
            )
        )
        if network == "deep":
            records.append(Subnet(id=subnet, name=subnet, network=network, prefix=prefix, gateway=own))
    changes = [Change(type(each), each.id, each) for each in records]
    return [*changes, *known(D if host == D.host else replace(D, ofport=None))]


def nested(outer: Change):
    return world(outer, **{host: (*watching(host), *second_router(host)) for host in ("h1", "h2")})


@both
@pytest.mark.parametrize("endpoint", [A, B])
@pytest.mark.parametrize("by", ["h1", "h2"])
@pytest.mark.ci
def test_each_gateway_host_routes_in_what_is_sent_to_the_router(
    by: str, endpoint: Inside, version: int
) -> None:
    hosts, client, own = world(routing("h2", "h1")), of(version, CLIENT), address(endpoint, version)
    asking = from_outside(OWN_MAC, tcp(client, 4000, own, 80))
    at, end = hosts.sent(by, UPLINK, asking)
    seen = arrived(end, endpoint)
    assert (at, ends_of(seen)) == (endpoint.host, ends_of(asking))
    assert seen.fields["nw_ttl"] == asking.fields["nw_ttl"] - 1
    answer = from_inside(endpoint, tcp(own, 80, client, 4000))
    by, end = hosts.sent(endpoint.host, endpoint.ofport or 0, answer)
    assert (by, ends_of(out(end))) == ("h2" if version == 4 else endpoint.host, ends_of(answer))


@both
@pytest.mark.parametrize("by", ["h1", "h2"])
def test_a_floating_ip_that_is_routed_to_the_router_reaches_its_endpoint(by: str, version: int) -> None:
    client = of(version, CLIENT)
    asking = from_outside(OWN_MAC, tcp(client, 4000, of(version, FLOATING), 80))
    hosts = world(router(by))
    at, end = hosts.sent(by, UPLINK, asking)
    if by != C.host:
        assert isinstance(end, Delivered)
        assert (end.ofport, end.packet.fields["eth_src"]) == (UPLINK, mac_number(OWN_MAC))
        at, end = hosts.sent(C.host, UPLINK, end.packet)
    assert (at, ends_of(arrived(end, C))) == ("h1", ends_of(tcp(client, 4000, address(C, version), 80)))


@both
def test_a_host_without_an_uplink_sends_untranslated_by_a_gateway_host(version: int) -> None:
    asking = from_inside(A, tcp(address(A, version), 4000, of(version, CLIENT), 80))
    by, end = world(routing("h2"), h1=NO_UPLINK).sent("h1", 1, asking)
    assert (by, ends_of(out(end))) == ("h2", ends_of(asking))
    assert out(end).fields["eth_src"] == mac_number(OWN_MAC)


def test_unique_local_sources_are_translated_while_others_are_routed() -> None:
    mixed = routing("h2").value
    assert isinstance(mixed, Router)
    mixed = replace(mixed, gateway=replace(mixed.gateway, v6_local=V6Egress.NAT66))
    hosts = world(Change(Router, "r1", mixed), h1=NO_UPLINK)
    left = out(hosts.sent("h1", 1, from_inside(A, tcp(A.ip6, 4000, CLIENT[1], 80)))[1])
    assert ends_of(left) == ends_of(tcp(OWN[1], 4000, CLIENT[1], 80))
    assert isinstance(
        hosts.sent("h2", UPLINK, from_outside(OWN_MAC, tcp(CLIENT[1], 1, A.ip6, 22)))[1], Dropped
    )


@both
def test_the_address_of_a_router_without_snat_answers(version: int) -> None:
    hosts, own = world(routing("h2")), of(version, OWN)
    question = packets.request(GATEWAY_MAC, of(version, ("198.51.100.1", "2001:db8:1::1")), own)
    ping = from_outside(OWN_MAC, packets.echo_request(1, 2, of(version, CLIENT), own))
    assert all(isinstance(hosts.sent("h2", UPLINK, each)[1], Answered) for each in (question, ping))


@both
def test_an_answer_keeps_the_address_that_was_asked_beside_a_floating_ip(version: int) -> None:
    hosts, client, own = world(routing("h2")), of(version, CLIENT), address(C, version)
    arrived(hosts.sent("h2", UPLINK, from_outside(OWN_MAC, tcp(client, 4000, own, 80)))[1], C)
    for port, seen_as in ((80, own), (81, of(version, FLOATING))):
        left = out(hosts.sent("h1", 2, from_inside(C, tcp(own, port, client, 4000)))[1])
        assert ends_of(left) == ends_of(tcp(seen_as, port, client, 4000))


@both
@pytest.mark.parametrize("by", ["h1", "h2"])
def test_an_external_sender_is_in_no_group_whatever_its_address(by: str, version: int) -> None:
    """The second router joins the network of the member d, to which r1 has no route."""
    group = Group(id="g", name="g", ingress=Action.DENY)
    rule = Rule(id="r", name="r", group="g", direction=Direction.INGRESS, remote_group="g")

    def of_host(host: str) -> tuple[Change, ...]:
        records = (
            each for end in (A, D) for each in known(end if host == "h1" else replace(end, ofport=None))
        )
        ports = (each for each in records if isinstance(each.value, Port | Endpoint))
        members = [Change(each.type, each.id, replace(each.value, groups=("g",))) for each in ports]
        policy = Change(Group, "g", group), Change(Rule, "r", rule)
        return *watching(host), *second_router(host), *policy, *members

    hosts = world(routing(by), h1=of_host("h1"), h2=of_host("h2"))
    asking = tcp(address(D, version), 4000, address(A, version), 22)
    _, end = hosts.sent(by, UPLINK, from_outside(OWN_MAC, asking))
    assert isinstance(end, Dropped)
    assert end.table == Table.INGRESS_RULES
    assert isinstance(hosts.sent("h1", 4, from_inside(D, asking))[1], Delivered)


@both
def test_a_source_inside_is_dropped_when_it_comes_from_outside(version: int) -> None:
    spoofed = from_outside(OWN_MAC, tcp(address(B, version), 4000, address(A, version), 22))
    _, end = world(routing("h2")).sent("h2", UPLINK, spoofed)
    assert isinstance(end, Dropped)
    assert end.table == Table.ENTER


def test_a_router_is_the_next_hop_of_another_on_the_same_host() -> None:
    gateway = RouterGateway(
        network="wan",
        hosts=("h1",),
        addresses=(FixedAddress("wan4", "198.51.100.51"),),
        mac="02:70:00:00:00:51",
    )
    other = Router(id="r2", name="r2", vni=1002, gateway=gateway, routes=(StaticRoute(PODS[0], (OWN[0],)),))
    own = with_routes(routing("h1"), StaticRoute(PODS[0], (B.ip,)))
    at, end = world(own, Change(Router, "r2", other)).sent(
        "h1", 3, from_inside(X, tcp(X.ip, 4000, POD[0], 80))
    )
    assert (at, ends_of(arrived(end, B))) == ("h2", ends_of(tcp("198.51.100.51", 4000, POD[0], 80)))


@both
@pytest.mark.parametrize("next_hops", [(A,), (A, B)], ids=["one", "two"])
@pytest.mark.parametrize("is_routed", [False, True])
@pytest.mark.ci
def test_a_prefix_behind_a_machine_has_egress(
    is_routed: bool, next_hops: tuple[Inside, ...], version: int
) -> None:
    route = StaticRoute(of(version, PODS), tuple(address(each, version) for each in next_hops))
    forwards = (*watching("h1"), *known(replace(A, security=False)))
    hosts = world(with_routes(routing("h2") if is_routed else router("h2"), route), h1=forwards)
    pod, client = of(version, POD), of(version, CLIENT)
    seen_as = pod if is_routed else of(version, OWN)
    by, end = hosts.sent("h1", 1, from_inside(A, tcp(pod, 4000, client, 80)))
    assert (by, ends_of(out(end))) == ("h2", ends_of(tcp(seen_as, 4000, client, 80)))
    _, end = hosts.sent("h2", UPLINK, from_outside(OWN_MAC, tcp(client, 80, seen_as, 4000)))
    assert ends_of(arrived(end, A)) == ends_of(tcp(client, 80, pod, 4000))


@both
def test_a_source_without_a_route_does_not_leave_untranslated(version: int) -> None:
    hosts = world(routing("h2"), h1=(*watching("h1"), *known(replace(A, security=False))))
    _, end = hosts.sent("h1", 1, from_inside(A, tcp(of(version, POD), 4000, of(version, CLIENT), 80)))
    assert isinstance(end, Dropped)


@both
@pytest.mark.parametrize("outer", [router(), router("h2"), routing("h2")], ids=["own host", "snat", "routed"])
@pytest.mark.ci
def test_a_second_router_has_egress_while_the_first_has_a_route_back(outer: Change, version: int) -> None:
    own, client = address(D, version), of(version, CLIENT)
    asking = from_inside(D, tcp(own, 40000, client, 80))
    assert not isinstance(nested(outer).sent("h1", 4, asking)[1], Delivered)
    hosts = nested(with_routes(outer, *BACK))
    by, end = hosts.sent("h1", 4, asking)
    left = out(end)
    assert (ends_of(left) == ends_of(asking)) == (outer == routing("h2"))
    answer = packets.answer(left, left.fields["eth_dst"], left.fields["eth_src"])
    at, end = hosts.sent(by, UPLINK, answer)
    assert (at, ends_of(arrived(end, D))) == ("h1", ends_of(tcp(client, 80, own, 40000)))


def test_hosts_behind_a_second_router_and_its_gateway_hosts_watch_each_other() -> None:
    only_d = [Change(each.type, each.id, None) for end in (A, C) for each in known(end)]
    gone = [Change(each.type, each.id, None) for end in (A, C) for each in known(replace(end, ofport=None))]
    for outer, is_watched in ((router("h2"), False), (with_routes(router("h2"), *BACK), True)):
        assert bool(peers(view_of("h1", outer, *second_router("h1"), *only_d))) == is_watched
        assert bool(peers(view_of("h2", outer, *second_router("h2"), *gone))) == is_watched


@pytest.mark.parametrize("host", ["h1", "h2"])
@pytest.mark.ci
def test_incremental_compilation_follows_routes_and_gateways(host: str) -> None:
    outers = [with_routes(each, *BACK) for each in (router(), router("h2"), routing("h2", "h1"))]
    inner = second_router(host)
    steps = [*outers, router("h2"), *inner, *(Change(each.type, each.id, None) for each in inner[:4])]
    random.Random(1).shuffle(steps)
    view = view_of(host, *watching(host), *inner)
    compiler = compile_all(view)
    for change in (*outers, *steps):
        dirty = view.apply([change])
        compiler.update(dirty | view.apply(renumber(view, dirty)))
        fresh: Compiler = compile_all(view)
        assert (compiler.flows, compiler.groups) == (fresh.flows, fresh.groups), change
