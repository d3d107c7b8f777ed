"""Requests and moving addresses between clusters that share only BGP. The world is `test_border`'s."""

from ipaddress import ip_address

import pytest
from msgspec.structs import replace
from tests.trace.declared import check
from tests.trace.scenes.routed_scene import A2, A, M, Routed
from tests.trace.test_border import (
    ALL,
    HERE,
    PORT,
    QUIET,
    RACK,
    TARGETS,
    UNSHARED_ROUTER,
    flows,
    put,
    switch,
    view_with,
)

from plait.agent.evpn_segments import network_segments
from plait.features.border.exports import own_routes
from plait.features.border.imports import Imports, Scope, Underlay
from plait.flows import packet as packets
from plait.flows.address_numbers import mac_number
from plait.flows.trace import Answered, Delivered, Sent
from plait.model.entities import AddressPair, Endpoint, Network, Port
from plait.model.networks.flooding import RESERVED
from plait.model.routing.border import ForeignMac, ForeignVtep
from plait.model.routing.route_targets import private_target
from plait.model.view.records import Change
from plait.reach.evpn.routes import Distinguishers, MacRoute, Route, Segment

OTHER, THIRD = "192.0.2.60", "192.0.2.61"
OF_CLUSTER = (*TARGETS, private_target("theirs"))
THEIRS, NEWER = Routed("theirs", "web", 210), Routed("newer", "web", 211)
QUESTIONS = [(A.ip, QUIET.ip), (A.ip6, QUIET.ip6)]


def changed_port(id: str, **fields: object) -> tuple[Change, ...]:
    return put(replace(view_with().get(Port, id), **fields))


OPEN_PORT = changed_port("m", has_unknown_addresses=True)
PREFIX_PORT = changed_port(
    "m", security=True, has_unknown_addresses=True, address_pairs=(AddressPair("10.1.0.192/26"),)
)
VIRTUAL_IP = changed_port("a", address_pairs=(AddressPair("10.1.0.77/32"),))


def routes(*changes: Change) -> list[Route]:
    view = view_with(*ALL, *changes)
    segments = network_segments(view, view.all(Network), derives=lambda network: False)
    completed = {id: segment.completed(65000) for id, segment in segments.items()}
    return [*own_routes(view, completed, HERE, Distinguishers(HERE))]


def as_neighbour(*changes: Change) -> tuple[Change, ...]:
    """Return the VTEP that a host imports from another one whose view has these changes."""
    segment = Segment(vni=100, exports=frozenset(TARGETS), private=private_target("ours")).completed(65000)
    theirs = [replace(route, vtep=OTHER) for route in routes(*changes)]
    records = Imports(Scope({"web": segment}, {}, Underlay(HERE)), theirs).take_changes(is_complete=True)
    return tuple(change for change in records if change.type is ForeignVtep)


def copies(own: str, asked: str, *changes: Change) -> set[str]:
    ends = switch(*changes).trace(packets.request(A.mac, own, asked), 1).arrivals
    return {str(ip_address(end.vtep)) for end in ends if isinstance(end, Sent)}


def answer(own: str, asked: str, *changes: Change) -> int:
    (end,) = switch(*changes).trace(packets.request(A.mac, own, asked), 1).arrivals
    assert isinstance(end, Answered)
    return end.packet.fields["eth_src"]


@pytest.mark.parametrize(("own", "asked"), QUESTIONS)
@pytest.mark.parametrize("more", [(), VIRTUAL_IP], ids=["plain", "virtual IP"])
def test_a_rack_gets_a_request_and_a_host_that_announces_all_does_not(own: str, asked: str, more) -> None:
    assert copies(own, asked, *as_neighbour(*UNSHARED_ROUTER, *more)) == {RACK}


@pytest.mark.parametrize(
    "theirs",
    [(*UNSHARED_ROUTER, *OPEN_PORT), (*UNSHARED_ROUTER, *PREFIX_PORT), ()],
    ids=["open port", "prefix pair", "shared router"],
)
def test_a_host_that_answers_for_more_than_it_announces_gets_requests(theirs: tuple[Change, ...]) -> None:
    assert copies(A.ip, QUIET.ip, *as_neighbour(*theirs)) == {RACK, OTHER}


def test_a_host_of_the_last_release_gets_requests() -> None:
    older = put(ForeignVtep("web", OTHER, floods=True, targets=OF_CLUSTER))
    assert copies(A.ip, QUIET.ip, *older) == {RACK, OTHER}


@pytest.mark.parametrize(("source", "asked"), [(THEIRS.ip, QUIET.ip), (THEIRS.ip6, QUIET.ip6)])
def test_a_foreign_request_reaches_only_this_host_s_ports_with_unknown_addresses(
    source: str, asked: str
) -> None:
    elsewhere = replace(view_with().get(Endpoint, "a2"), multicast=RESERVED)
    both = (*OPEN_PORT, Change(Endpoint, "a2", elsewhere))

    def receivers(sender: str, *changes: Change) -> list[int]:
        request = packets.request(THEIRS.mac, sender, asked)
        ends = switch(*changes).trace(request, PORT, tun_id=100, tun_src=int(ip_address(RACK))).arrivals
        return [end.ofport for end in ends if isinstance(end, Delivered | Sent)]

    assert receivers(source) == []
    assert receivers(source, *both) == [M.ofport]
    assert receivers(A2.ip6 if ":" in source else A2.ip, *both) == []
    for flow in flows(*both):
        check(flow)


def test_a_host_answers_for_the_link_local_address_of_another_cluster_s_endpoint() -> None:
    machine = ForeignMac("web", THEIRS.mac, OTHER, (THEIRS.ip6,), OF_CLUSTER)
    assert answer(A.ip6, THEIRS.link_local, *put(machine)) == mac_number(THEIRS.mac)
    for other in (replace(machine, targets=TARGETS), replace(machine, ips=(THEIRS.ip,))):
        assert copies(A.ip6, THEIRS.link_local, *put(other)) == {RACK}


@pytest.mark.parametrize(("earlier", "later"), [(THEIRS, NEWER), (NEWER, THEIRS)])
def test_an_address_with_two_routes_is_at_the_higher_sequence(earlier: Routed, later: Routed) -> None:
    both = put(
        ForeignMac("web", earlier.mac, OTHER, (QUIET.ip,), OF_CLUSTER),
        ForeignMac("web", later.mac, THIRD, (QUIET.ip,), OF_CLUSTER, sequence=1),
    )
    assert answer(A.ip, QUIET.ip, *both) == mac_number(later.mac)


@pytest.mark.parametrize(("targets", "sequence"), [(OF_CLUSTER, 4), (TARGETS, 0)], ids=["cluster", "rack"])
def test_all_routes_of_a_mac_outrank_another_cluster_s_and_none_a_rack_s(targets, sequence: int) -> None:
    former = put(ForeignMac("web", THEIRS.mac, OTHER, (A.ip,), targets, sequence=3))
    announced = [route for route in routes(*former) if isinstance(route, MacRoute)]
    assert {route.sequence for route in announced if route.mac == A.mac} == {sequence}
    assert {route.sequence for route in announced if route.mac != A.mac} == {0}
