"""Connections directly to a backend's port, which the userspace datapath translates only if they collide."""

import pytest
from tests.trace.scenes.routed_scene import A2, B2, A, gateway_mac
from tests.trace.scenes.scene import switch
from tests.trace.scenes.service_scene import Kept, in_kernel

from plait.flows import packet as packets
from plait.flows.address_numbers import mac_number
from plait.flows.tracker import Tracker, ends_of
from plait.model.entities import Endpoint
from plait.model.view.records import Change

from .test_services import SWITCH, address, asking, both

ports = pytest.mark.parametrize(("port", "target"), [(80, 8080), (53, 5353)])


def send_directly(through, tracker, version, target):
    """Return whether the switch translates the packet, after checking that its ends are as they were."""
    build = packets.udp if target == 5353 else packets.tcp
    packet = build(mac_number(A.mac), mac_number(A2.mac), address(A, version), address(A2, version), target)
    trace = through.trace(packet, A.ofport, tracker=tracker)
    (end,) = trace.arrivals
    assert ends_of(end.packet.fields) == ends_of(packet.fields)
    assert any(each.is_committed for each in trace.tracked)
    return any("nat(src)" in str(step.flow) for step in trace.steps)


@both
@ports
def test_the_userspace_datapath_translates_only_a_connection_that_collides(version, port, target):
    assert not send_directly(SWITCH, Tracker(), version, target)
    tracker = Tracker()
    SWITCH.trace(asking(A, version, port), A.ofport, tracker=tracker)
    assert send_directly(SWITCH, tracker, version, target)


@both
@ports
def test_the_kernel_s_tracker_finds_a_collision_itself(version, port, target):
    kept = Kept()
    kept.hear(*in_kernel(kept.view))
    assert send_directly(switch(kept.compiler), Tracker(), version, target)


def test_a_routed_ipv6_packet_is_not_taken_for_one_to_an_ipv4_next_hop() -> None:
    """SERVICE and NEXT_HOP share a register, and a direct connection leaves the number of 2.0.0.x there."""
    others = [
        Endpoint(
            network="db", port=f"p{last}", mac=f"02:00:00:00:77:0{last}", host="h2", ips=(f"2.0.0.{last}",)
        )
        for last in range(8)
    ]
    kept = Kept(*(Change(Endpoint, each.port, each) for each in others))
    packet = packets.tcp(mac_number(A.mac), mac_number(gateway_mac("web", 6)), A.ip6, B2.ip6, 8080)
    (end,) = switch(kept.compiler).trace(packet, A.ofport, tracker=Tracker()).arrivals
    assert end.packet.fields["eth_dst"] == mac_number(B2.mac)
