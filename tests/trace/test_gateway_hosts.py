"""The fate of packets of a router with gateway hosts. The world is `outside_scene`'s."""

from itertools import permutations

import pytest
from tests.trace.scenes.outside_scene import (
    CLIENT,
    EXITS,
    FLOATING,
    GATEWAY_MAC,
    UPLINK,
    VTEPS,
    A,
    B,
    C,
    Hosts,
    Inside,
    of,
    view_of,
)
from tests.trace.scenes.scene import unattended

from plait.compile import Compiler, compile_all
from plait.flows import packet as packets
from plait.flows.address_numbers import mac_number
from plait.flows.pipeline import Table
from plait.flows.trace import Answered, Delivered, Dropped, Punted
from plait.model.entities import FixedAddress, LiveHost
from plait.model.routing.external import RouterGateway, V6Egress
from plait.model.routing.routers import Router
from plait.model.view.numbering import renumber
from plait.model.view.records import Change, Key, PeerPorts, PeerStates

from .test_outside import address, arrived, both, ends_of, from_inside, from_outside, out, tcp

OWN = ("198.51.100.50", "2001:db8:1::50")
OWN_MAC = "02:70:00:00:00:50"
OTHER = {"h1": "h2", "h2": "h1"}
WATCHED = 60001


def router(
    *hosts: str, v6: V6Egress = V6Egress.NAT66, snat: bool = True, targets: tuple[str, ...] = ()
) -> Change:
    addresses = tuple(FixedAddress(f"wan{version}", of(version, OWN)) for version in (4, 6))
    gateway = RouterGateway(network="wan", v6=v6, snat=snat, hosts=hosts, addresses=addresses, mac=OWN_MAC)
    known = Router(
        id="r1", name="r1", vni=1001, gateway=gateway, import_targets=targets, export_targets=targets
    )
    return Change(Router, "r1", known)


def watching(host: str, *, up: bool = True, leads_out: bool = True) -> tuple[Change, ...]:
    """Return the records that a host has of the other one, and of its own uplinks."""
    other = OTHER[host]
    return (
        Change(PeerPorts, "", PeerPorts(((other, WATCHED, WATCHED + 1),))),
        Change(PeerStates, "", PeerStates((other,) if up else (), leads_out)),
    )


def world(*changes: Change, **of_hosts: tuple[Change, ...]) -> Hosts:
    return Hosts({host: (*changes, *of_hosts.get(host, watching(host))) for host in OTHER})


@both
@pytest.mark.parametrize("endpoint", [A, B])
def test_the_first_gateway_host_translates_for_endpoints_of_every_host(
    endpoint: Inside, version: int
) -> None:
    hosts, client, own = world(router("h2", "h1")), of(version, CLIENT), address(endpoint, version)
    asking = from_inside(endpoint, tcp(own, 4000, client, 80))
    by, end = hosts.sent(endpoint.host, endpoint.ofport or 0, asking)
    left = out(end)
    assert (by, ends_of(left)) == ("h2", ends_of(tcp(of(version, OWN), 4000, client, 80)))
    assert left.fields["eth_src"] == mac_number(OWN_MAC)
    assert left.fields["nw_ttl"] == asking.fields["nw_ttl"] - 1
    back = from_outside(OWN_MAC, tcp(client, 80, of(version, OWN), 4000))
    at, end = hosts.sent("h2", UPLINK, back)
    assert (at, ends_of(arrived(end, endpoint))) == (endpoint.host, ends_of(tcp(client, 80, own, 4000)))


@both
@pytest.mark.ci
def test_the_next_gateway_host_translates_to_the_same_address_without_shared_state(version: int) -> None:
    """So connections go on when the first dies: the client's switch changes over by itself."""
    asking = from_inside(A, tcp(address(A, version), 4000, of(version, CLIENT), 80))
    ends = [world(router(*hosts)).sent("h1", 1, asking) for hosts in (("h2", "h1"), ("h1", "h2"))]
    assert [by for by, _ in ends] == ["h2", "h1"]
    assert len({ends_of(out(end)) for _, end in ends}) == 1


@both
def test_a_router_that_is_joined_to_others_by_bgp_has_gateway_hosts_too(version: int) -> None:
    """Packets that leave and packets from routers elsewhere have one VNI."""
    hosts, client = world(router("h2", targets=("65000:1",))), of(version, CLIENT)
    by, end = hosts.sent("h1", 1, from_inside(A, tcp(address(A, version), 4000, client, 80)))
    assert (by, ends_of(out(end))) == ("h2", ends_of(tcp(of(version, OWN), 4000, client, 80)))
    back = from_outside(OWN_MAC, tcp(client, 80, of(version, OWN), 4000))
    assert ends_of(arrived(hosts.sent("h2", UPLINK, back)[1], A)) == ends_of(
        tcp(client, 80, address(A, version), 4000)
    )


@both
@pytest.mark.ci
def test_returned_gateway_host_leaves_newer_connections_to_the_next_one(version: int) -> None:
    client, at = of(version, CLIENT), of(version, OWN)
    meanwhile, back = world(router("h2", "h1")), world(router("h1", "h2"))
    back.trackers = meanwhile.trackers
    out(meanwhile.sent("h1", 1, from_inside(A, tcp(address(A, version), 4000, client, 80)))[1])
    by, end = back.sent("h1", UPLINK, from_outside(OWN_MAC, tcp(client, 80, at, 4000)))
    assert (by, ends_of(arrived(end, A))) == ("h1", ends_of(tcp(client, 80, address(A, version), 4000)))
    by, end = back.sent("h1", UPLINK, from_outside(OWN_MAC, tcp(client, 80, at, 4001)))
    assert (by, type(end)) == ("h2", Dropped)


def four_hosts(**orders: tuple[str, ...]) -> Hosts:
    """Return hosts that all see each other, each with its own list of the gateway hosts."""
    vteps = VTEPS | {"h3": "172.16.0.3", "h4": "172.16.0.4"}

    def changes(host: str) -> tuple[Change, ...]:
        others = tuple(name for name in vteps if name != host)
        ports = tuple((name, WATCHED + 2 * at, WATCHED + 2 * at + 1) for at, name in enumerate(others))
        return (
            router(*orders.get(host, orders["h1"])),
            *(Change(LiveHost, name, LiveHost(name=name, vtep=vtep)) for name, vtep in vteps.items()),
            Change(PeerPorts, "", PeerPorts(ports)),
            Change(PeerStates, "", PeerStates(others, True)),
        )

    return Hosts({host: changes(host) for host in vteps}, vteps)


@both
def test_a_reply_finds_its_connection_on_any_of_four_gateway_hosts(version: int) -> None:
    client, own, order = of(version, CLIENT), address(A, version), ("h1", "h2", "h3", "h4")
    now = four_hosts(h1=order)
    for port, former in enumerate(order, 4000):
        before = four_hosts(h1=(former,))
        before.trackers = now.trackers
        assert before.sent("h1", 1, from_inside(A, tcp(own, port, client, 80)))[0] == former
        for receiver in order:
            reply = from_outside(OWN_MAC, tcp(client, 80, of(version, OWN), port))
            assert ends_of(arrived(now.sent(receiver, UPLINK, reply)[1], A)) == ends_of(
                tcp(client, 80, own, port)
            )


def test_a_packet_without_a_connection_does_not_circle_among_gateway_hosts() -> None:
    order = ("h1", "h2", "h3")
    unknown = from_outside(OWN_MAC, tcp(of(4, CLIENT), 80, of(4, OWN), 4000))
    last, end = four_hosts(h1=order).sent("h1", UPLINK, unknown)
    assert (last, type(end)) == ("h3", Dropped)
    _, expired = four_hosts(h1=order, h3=("h1", "h3", "h2")).sent("h1", UPLINK, unknown)
    assert isinstance(expired, Punted)
    assert expired.packet.fields["nw_ttl"] == 1


@both
@pytest.mark.ci
def test_a_gateway_host_without_a_way_out_sends_to_the_next(version: int) -> None:
    asking = from_inside(A, tcp(address(A, version), 4000, of(version, CLIENT), 80))
    cut_off = watching("h1", leads_out=False)
    assert world(router("h1"), h1=cut_off).sent("h1", 1, asking)[0] == "h1"
    assert world(router("h1", "h2"), h1=cut_off).sent("h1", 1, asking)[0] == "h2"


@both
@pytest.mark.ci
def test_an_unattended_gateway_host_comes_last(version: int) -> None:
    asking = from_inside(A, tcp(address(A, version), 4000, of(version, CLIENT), 80))
    question = packets.request(GATEWAY_MAC, of(version, ("198.51.100.1", "2001:db8:1::1")), of(version, OWN))
    seen = (*watching("h1"), unattended("h2"))
    assert world(router("h2"), h1=seen).sent("h1", 1, asking)[0] == "h2"
    assert world(router("h2", "h1"), h1=seen).sent("h1", 1, asking)[0] == "h1"
    assert isinstance(world(router("h2", "h1"), h1=seen).sent("h1", UPLINK, question)[1], Answered)


def test_a_host_hears_that_another_lives_by_its_flows_alone() -> None:
    """A session's packets arrive by the second of its ports, and are for that port of the other host."""
    hello = packets.udp(1, 2, "169.254.1.1", "169.254.1.0", 3784)
    assert world().sent("h1", WATCHED + 1, hello) == ("h2", Delivered(WATCHED + 1, hello))
    by, end = world(h2=()).sent("h1", WATCHED + 1, hello)
    assert (by, type(end)) == ("h2", Dropped)


@both
@pytest.mark.ci
def test_one_host_answers_for_the_routers_address(version: int) -> None:
    gateway = of(version, ("198.51.100.1", "2001:db8:1::1"))
    question = packets.request(GATEWAY_MAC, gateway, of(version, OWN))

    def answering(hosts: Hosts) -> list[str]:
        ends = {host: hosts.sent(host, UPLINK, question)[1] for host in OTHER}
        return [host for host, end in ends.items() if isinstance(end, Answered)]

    to = router("h2", "h1")
    assert answering(world(to)) == ["h2"]
    assert answering(world(to, h1=watching("h1", up=False))) == ["h1", "h2"]  # They see each other no more.
    cut_off = {"h1": watching("h1", up=False), "h2": watching("h2", leads_out=False)}
    assert answering(world(to, **cut_off)) == ["h1"]
    (end,) = {type(hosts.sent("h1", UPLINK, question)[1]) for hosts in (world(router("h2")),)}
    assert end is Dropped


@both
def test_floating_addresses_leave_by_their_own_host(version: int) -> None:
    client = of(version, CLIENT)
    asking = from_inside(C, tcp(address(C, version), 4000, client, 80))
    by, end = world(router("h2")).sent("h1", 2, asking)
    assert (by, ends_of(out(end))) == ("h1", ends_of(tcp(of(version, FLOATING), 4000, client, 80)))


@both
def test_a_floating_address_elsewhere_is_reached_from_inside(version: int) -> None:
    hosts = world(router("h1"))
    own, floating = address(B, version), of(version, FLOATING)
    at, end = hosts.sent("h2", 1, from_inside(B, tcp(own, 4000, floating, 22)))
    seen = arrived(end, C)
    assert (at, ends_of(seen)) == ("h1", ends_of(tcp(of(version, OWN), 4000, address(C, version), 22)))
    answer = from_inside(C, tcp(address(C, version), 22, of(version, OWN), 4000))
    at, end = hosts.sent("h1", 2, answer)
    assert (at, ends_of(arrived(end, B))) == ("h2", ends_of(tcp(floating, 22, own, 4000)))


@both
def test_a_published_port_of_the_gateway_host_leads_back_to_who_came_from_there(version: int) -> None:
    """In by a tunnel and out by one, both ways: it has been outside in between."""
    hosts, own, at = world(router("h2")), address(A, version), of(version, EXITS["h2"])
    by, end = hosts.sent("h1", 1, from_inside(A, tcp(own, 4000, at, 8080)))
    assert (by, ends_of(arrived(end, A))) == ("h1", ends_of(tcp(of(version, OWN), 4000, own, 80)))
    by, end = hosts.sent("h1", 1, from_inside(A, tcp(own, 80, of(version, OWN), 4000)))
    assert (by, ends_of(arrived(end, A))) == ("h1", ends_of(tcp(at, 8080, own, 4000)))


def test_routed_ipv6_and_ipv4_without_egress_pass_no_gateway_host() -> None:
    routed = from_inside(A, tcp(A.ip6, 4000, CLIENT[1], 80))
    by, end = world(router("h2", v6=V6Egress.ROUTED)).sent("h1", 1, routed)
    assert (by, ends_of(out(end))) == ("h1", ends_of(routed))
    _, end = world(router("h2", snat=False)).sent("h1", 1, from_inside(A, tcp(A.ip, 4000, CLIENT[0], 80)))
    assert isinstance(end, Punted)


@both
def test_nobody_comes_in_who_was_not_asked(version: int) -> None:
    to_router = from_outside(OWN_MAC, tcp(of(version, CLIENT), 1, of(version, OWN), 22))
    _, end = world(router("h2")).sent("h2", UPLINK, to_router)
    assert isinstance(end, Dropped)
    assert Table(end.table) is Table.ENTER_BACKEND
    to_inside = from_outside(OWN_MAC, tcp(of(version, CLIENT), 1, address(A, version), 22))
    assert isinstance(world(router("h2")).sent("h2", UPLINK, to_inside)[1], Dropped)


@both
def test_the_sender_gets_an_error_when_no_gateway_host_is_alive(version: int) -> None:
    asking = from_inside(A, tcp(address(A, version), 4000, of(version, CLIENT), 80))
    _, end = world(router("h2"), Change(LiveHost, "h2", None)).sent("h1", 1, asking)
    assert isinstance(end, Punted)


@pytest.mark.slow
@pytest.mark.parametrize("host", OTHER)
def test_hosts_come_and_go_in_any_order_and_the_end_is_the_same(host: str) -> None:
    """An incremental compile equals one from nothing, whatever was before."""
    steps = (
        (router("h2", "h1"),),
        watching(host),
        watching(host, up=False, leads_out=False),
        (router("h1"),),
        (Change(LiveHost, OTHER[host], None),),
    )
    for order in permutations(steps):
        view = view_of(host)
        compiler = Compiler(view)
        compiler.update_all()
        for changes in order:
            dirty: set[Key] = view.apply(changes)
            compiler.update(dirty | view.apply(renumber(view, dirty)))
        fresh = compile_all(view)
        assert (compiler.flows, compiler.groups) == (fresh.flows, fresh.groups)
