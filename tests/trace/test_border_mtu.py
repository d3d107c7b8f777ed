"""Packets to a border whose device has a smaller MTU than their network."""

import pytest
from msgspec.structs import replace
from tests.trace.declared import check
from tests.trace.scenes.routed_scene import A2, A, B, Routed, gateway_mac
from tests.trace.test_border import ALL, HERE, MACHINE, PORT, RACK, SHOP, flows, ping, switch, view_with

from plait.agent.punts import dispatch
from plait.agent.punts.icmp_errors import answer_with
from plait.features.border import faults
from plait.features.border.model import Border
from plait.flows import packet as packets
from plait.flows.address_numbers import ipv4_number, mac_number
from plait.flows.packet import Packet
from plait.flows.pipeline import Table
from plait.flows.punt import Punt
from plait.flows.trace import Punted, Sent
from plait.flows.tracker import Tracker
from plait.model.view.records import Change
from plait.wire.icmp import IcmpError

MTU_BYTES = 1300
SMALL = Change(Border, "", Border(HERE, PORT, mtu_bytes=MTU_BYTES))
TO_FOREIGN = {
    "bridged": (A, ping(A.mac, MACHINE.mac, A.ip, MACHINE.ip)),
    "bridged IPv6": (A, ping(A.mac, MACHINE.mac, A.ip6, MACHINE.ip6)),
    "routed into a stretched network": (B, ping(B.mac, gateway_mac("db", 4), B.ip, MACHINE.ip)),
    "routed to a prefix": (B, ping(B.mac, gateway_mac("db", 4), B.ip, "192.168.0.5")),
}


def ends(sender: Routed, packet: Packet, ip_bytes: int) -> list[object]:
    return [*switch(SMALL).trace(replace(packet, size_bytes=14 + ip_bytes), sender.ofport or 0).arrivals]


@pytest.mark.parametrize("path", TO_FOREIGN)
def test_a_packet_passes_or_goes_to_the_agent_with_the_border_s_mtu(path: str) -> None:
    (fitting,) = ends(*TO_FOREIGN[path], MTU_BYTES)
    assert isinstance(fitting, Sent)
    (large,) = ends(*TO_FOREIGN[path], MTU_BYTES + 1)
    assert isinstance(large, Punted)
    assert large.userdata == bytes([Punt.TOO_BIG]) + MTU_BYTES.to_bytes(2, "big")


def test_a_service_s_large_reply_reaches_the_agent_as_its_backend_sent_it() -> None:
    tracker, client = Tracker(), mac_number(MACHINE.mac)
    request = packets.tcp(client, mac_number(SHOP.mac), MACHINE.ip, SHOP.ips[0], 80)
    trace = switch(SMALL).trace(request, PORT, tun_id=100, tun_src=ipv4_number(RACK), tracker=tracker)
    reply = packets.answer(trace.arrivals[0].packet, mac_number(A.mac), client)
    for ip_bytes, kind, source in ((MTU_BYTES, Sent, SHOP.ips[0]), (MTU_BYTES + 1, Punted, A.ip)):
        sized = replace(reply, size_bytes=14 + ip_bytes)
        (end,) = switch(SMALL).trace(sized, A.ofport or 0, tracker=tracker).arrivals
        assert (type(end), end.packet.fields["ipv4_src"]) == (kind, ipv4_number(source))


def test_a_packet_to_a_member_keeps_the_network_s_mtu() -> None:
    assert [type(end) for end in ends(A, ping(A.mac, A2.mac, A.ip, A2.ip), MTU_BYTES + 1)] == [Sent]


def test_a_border_that_carries_the_networks_mtu_changes_no_flow() -> None:
    assert set(flows(Change(Border, "", Border(HERE, PORT, mtu_bytes=1450)))) == set(flows())
    for flow in flows(SMALL):
        check(flow)


def test_the_icmp_error_has_the_mtu_that_the_flow_names() -> None:
    frame = bytes.fromhex((MACHINE.mac + A.mac).replace(":", "") + "0800")
    frame += bytes.fromhex("45000578 00004000 40110000 0a010002 0a0100c8") + bytes(8)
    note = MTU_BYTES.to_bytes(2, "big")
    punted = dispatch.Punted(A.ofport or 0, 100, frame, note, table=Table.ENCAPSULATE)
    error = answer_with(view_with(*ALL, SMALL), IcmpError.TOO_BIG, punted)
    assert isinstance(error, bytes)
    assert error[40:42] == note


@pytest.mark.parametrize(("mtu_bytes", "is_reported"), [(0, False), (1279, True), (1280, False)])
def test_a_border_that_is_too_small_for_ipv6_is_reported(mtu_bytes: int, is_reported: bool) -> None:
    view = view_with(*ALL, Change(Border, "", Border(HERE, PORT, mtu_bytes=mtu_bytes)))
    assert {fault.subject for fault in faults.small_mtus(view)} == ({"web", "db"} if is_reported else set())
