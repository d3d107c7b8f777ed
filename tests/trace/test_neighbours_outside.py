"""Packets to neighbours outside, and what neighbours say. The world is `outside_scene`'s."""

import pytest
from tests.trace.scenes.outside_scene import (
    EXIT_MAC,
    EXITS,
    GATEWAY_MAC,
    ROUTER_MAC,
    UPLINK,
    WAN_VNI,
    A,
    Hosts,
    compiled,
    of,
)

from plait.apps.physical import neighbour_from_match
from plait.flows import packet as packets
from plait.flows.address_numbers import ipv4_number, ipv6_number, mac_number
from plait.flows.flow import Flow
from plait.flows.packet import Packet
from plait.flows.pipeline import Table
from plait.flows.punt import Punt
from plait.flows.trace import Delivered, Dropped, End, Punted
from plait.model.view.records import Change, Neighbour, Uplinks
from plait.wire.internet import ARP_REPLY, ND_NEIGHBOUR_ADVERTISEMENT

both = pytest.mark.parametrize("version", [4, 6])
GATEWAY = ("198.51.100.1", "2001:db8:1::1")
STRANGER = ("198.51.100.77", "2001:db8:1::77")
OTHER_MAC = "02:0f:00:00:00:02"


def outwards(version: int, to: tuple[str, str]) -> Packet:
    source = of(version, (A.ip, A.ip6))
    return packets.tcp(mac_number(A.mac), mac_number(ROUTER_MAC), source, of(version, to), 80)


def reply(version: int, neighbour: tuple[str, str], *, hops: int = 255) -> Packet:
    """A neighbour's answer to h1."""
    asked = packets.request(GATEWAY_MAC, of(version, neighbour), of(version, EXITS["h1"]))
    fields = {**asked.fields, "eth_dst": mac_number(EXIT_MAC["h1"])}
    if version == 4:
        return Packet({**fields, "arp_op": ARP_REPLY}, asked.size_bytes)
    fields |= {"icmpv6_type": ND_NEIGHBOUR_ADVERTISEMENT, "nw_ttl": hops}
    return Packet({**fields, "nd_target": ipv6_number(of(version, neighbour))}, asked.size_bytes)


def punted(end: End) -> Punt | None:
    return Punt(end.userdata[0]) if isinstance(end, Punted) else None


@both
def test_a_packet_to_a_known_neighbour_leaves_and_to_another_one_is_handed_over(version: int) -> None:
    known, unknown = (Hosts().sent("h1", 1, outwards(version, to))[1] for to in (GATEWAY, STRANGER))

    assert isinstance(known, Delivered)
    assert (known.ofport, known.packet.fields["eth_dst"]) == (UPLINK, mac_number(GATEWAY_MAC))
    assert known.packet.fields["eth_src"] == mac_number(EXIT_MAC["h1"])
    assert punted(unknown) is Punt.UPLINK
    assert isinstance(unknown, Punted)
    family = "ipv4" if version == 4 else "ipv6"
    number = ipv4_number if version == 4 else ipv6_number
    assert unknown.packet.fields[f"{family}_src"] == number(of(version, EXITS["h1"])), "as it would leave"


@both
def test_another_mac_of_a_neighbour_is_taken_and_without_an_uplink_nothing_leaves(version: int) -> None:
    moved = Neighbour("wan", of(version, GATEWAY), OTHER_MAC)
    _, end = Hosts({"h1": (Change(Neighbour, moved.id, moved),)}).sent("h1", 1, outwards(version, GATEWAY))
    assert isinstance(end, Delivered)
    assert end.packet.fields["eth_dst"] == mac_number(OTHER_MAC)

    _, end = Hosts({"h1": (Change(Uplinks, "", Uplinks()),)}).sent("h1", 1, outwards(version, GATEWAY))
    assert not isinstance(end, Delivered)


@both
def test_answers_are_handed_over_whoever_says_them(version: int) -> None:
    for neighbour in (GATEWAY, STRANGER):
        assert punted(Hosts().sent("h1", UPLINK, reply(version, neighbour))[1]) is Punt.NEIGHBOUR


def test_arp_probe_is_punted_only_when_it_comes_from_a_known_neighbour() -> None:
    for address, reason in ((GATEWAY[0], Punt.NEIGHBOUR), (STRANGER[0], None)):
        probe = packets.arp_request(OTHER_MAC, address, address)
        assert punted(Hosts().sent("h1", UPLINK, probe)[1]) is reason


def test_an_advertisement_from_off_the_link_is_dropped() -> None:
    _, end = Hosts().sent("h1", UPLINK, reply(6, GATEWAY, hops=254))

    assert isinstance(end, Dropped)


def test_endpoints_can_not_speak_for_neighbours() -> None:
    for version in (4, 6):
        forged = reply(version, GATEWAY)
        own = Packet({**forged.fields, "eth_src": mac_number(A.mac)}, forged.size_bytes)
        assert punted(Hosts().sent("h1", 1, own)[1]) is None


def test_flows_to_neighbours_say_whose_they_are() -> None:
    entries = compiled("h1").flows
    found = {
        neighbour_from_match(each.match)
        for each in (Flow(key, entry.instructions) for key, entry in entries.items())
        if each.table == Table.UPLINK
    }
    assert found == {None, (WAN_VNI, GATEWAY[0]), (WAN_VNI, GATEWAY[1])}
