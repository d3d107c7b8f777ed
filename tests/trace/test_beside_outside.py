"""An endpoint on the external network itself, on the host that also has the address that it sends to."""

from msgspec.structs import replace
from tests.trace.scenes.outside_scene import (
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
from tests.trace.scenes.scene import known

from plait.flows.address_numbers import mac_number
from plait.flows.packet import Packet
from plait.flows.pipeline import Table
from plait.flows.trace import Delivered, Dropped, End
from plait.model.entities import Port
from plait.model.security.policy import Direction, Group, Rule
from plait.model.view.records import Change

from .test_gateway_hosts import OWN, OWN_MAC, router, watching
from .test_outside import address, arrived, both, changed, ends_of, from_inside, from_outside, tcp


class Beside(Inside, frozen=True):
    @property
    def ip(self) -> str:
        return f"198.51.100.{self.number}"

    @property
    def ip6(self) -> str:
        return f"2001:db8:1::{self.number}"


P = Beside("p", "wan", 30, host="h1", ofport=9)


def with_p(*more: Change) -> Hosts:
    return Hosts({"h1": (*known(P), *more)})


def from_p(mac: str, packet: Packet) -> Packet:
    return changed(packet, eth_src=mac_number(P.mac), eth_dst=mac_number(mac))


def at_p(end: End) -> Packet:
    assert isinstance(end, Delivered), end
    assert end.ofport == P.ofport
    return end.packet


@both
def test_it_answers_a_router_whose_gateway_host_it_shares(version: int) -> None:
    hosts, own, inside = with_p(router("h1"), *watching("h1")), address(P, version), address(A, version)
    at_p(hosts.sent("h1", 1, from_inside(A, tcp(inside, 40000, own, 80)))[1])
    _, end = hosts.sent("h1", 9, from_p(OWN_MAC, tcp(own, 80, of(version, OWN), 40000)))
    assert ends_of(arrived(end, A)) == ends_of(tcp(own, 80, inside, 40000))


@both
def test_it_gets_the_answer_of_a_published_port_of_another_host(version: int) -> None:
    hosts, own, front = with_p(), address(P, version), of(version, EXITS["h1"])
    arrived(hosts.sent("h1", 9, from_p(EXIT_MAC["h1"], tcp(own, 5000, front, 8081)))[1], B)
    _, end = hosts.sent("h2", 1, from_inside(B, tcp(address(B, version), 80, own, 5000)))
    assert ends_of(at_p(end)) == ends_of(tcp(front, 8081, own, 5000))


def test_it_reaches_a_routed_address_of_its_own_host() -> None:
    arrived(with_p().sent("h1", 9, from_p(EXIT_MAC["h1"], tcp(P.ip6, 5000, X.ip6, 80)))[1], X)


@both
def test_its_address_is_no_member_of_a_group_behind_a_floating_address(version: int) -> None:
    view = view_of("h1", *known(P))
    members = (Change(Port, each.name, replace(view.get(Port, each.name), groups=("g",))) for each in (P, C))
    among = Rule(id="r", name="r", group="g", direction=Direction.INGRESS, remote_group="g")
    hosts = with_p(Change(Group, "g", Group(id="g", name="g")), Change(Rule, "r", among), *members)
    packet = from_outside(FLOATING_MAC[version], tcp(address(P, version), 1, of(version, FLOATING), 22))
    _, end = hosts.sent("h1", UPLINK, packet)
    assert isinstance(end, Dropped)
    assert Table(end.table) is Table.INGRESS_RULES
