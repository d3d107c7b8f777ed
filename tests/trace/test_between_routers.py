"""Packets between a router here and one elsewhere. The world is `routed_scene`'s; r1 learned of a rack."""

from ipaddress import ip_address

import pytest
from tests.trace.declared import check
from tests.trace.scenes.routed_scene import A2, B2, VNI, A, B, M, Routed, compiled, gateway_mac, routes
from tests.trace.scenes.scene import ME, TUNNELS, VTEPS, switch

from plait.flows import packet as packets
from plait.flows.address_numbers import mac_number
from plait.flows.flow import Flow
from plait.flows.packet import Packet
from plait.flows.pipeline import Table
from plait.flows.punt import Punt
from plait.flows.trace import Answered, Delivered, Punted, Sent, Trace
from plait.model.entities import Transport
from plait.model.routing.routers import Router, router_mac
from plait.model.view.records import Change, RemotePrefix, RemoteRouter

RACK, RACK_MAC = "172.16.0.99", "02:50:00:00:00:63"
PREFIXES = ("192.168.0.0/24", "fd00:50::/64", "10.2.0.77/32", "10.7.0.0/16")
"""Prefixes of the rack: two of its own, an address in the subnet of db, and one that r1 has a route for."""

R1 = Router(id="r1", name="r1", vni=VNI["r1"], routes=routes(), import_targets=("65000:1001",))
LEAVES = RemoteRouter(RACK, RACK_MAC), RemoteRouter("172.16.0.100", "02:50:00:00:00:64")
LEARNED = [RemotePrefix("r1", prefix, LEAVES[:1]) for prefix in PREFIXES]
COMPILED = compiled(Change(Router, "r1", R1), *(Change(RemotePrefix, each.id, each) for each in LEARNED))
SWITCH = switch(COMPILED)


def ping(source: Routed, target: str) -> Packet:
    version = 6 if ":" in target else 4
    own = source.ip6 if version == 6 else source.ip
    macs = mac_number(source.mac), mac_number(gateway_mac(source.network, version))
    return packets.echo_request(*macs, own, target)


def arriving(target: str) -> Trace:
    """Trace a packet that the rack's router sends here."""
    source = "fd00:50::1" if ":" in target else "192.168.0.1"
    packet = packets.echo_request(mac_number(RACK_MAC), mac_number(router_mac(VTEPS[ME])), source, target)
    return SWITCH.trace(packet, TUNNELS[Transport.VXLAN], tun_id=VNI["r1"], tun_src=int(ip_address(RACK)))


def test_flows_are_as_declared() -> None:
    for key, entry in COMPILED.flows.items():
        check(Flow(key, entry.instructions))


@pytest.mark.parametrize("target", ["192.168.0.5", "fd00:50::5", "10.2.0.77"])
def test_packet_to_a_learned_prefix_carries_the_far_routers_mac_and_the_routers_vni(target: str) -> None:
    assert A.ofport is not None
    packet = ping(A, target)
    (sent,) = SWITCH.trace(packet, A.ofport).arrivals
    assert isinstance(sent, Sent)
    assert (sent.ofport, sent.tun_id) == (TUNNELS[Transport.VXLAN], VNI["r1"])
    assert ip_address(sent.vtep) == ip_address(RACK)
    fields = sent.packet.fields
    assert fields["eth_dst"] == mac_number(RACK_MAC)
    assert fields["eth_src"] == mac_number(router_mac(VTEPS[ME]))
    assert fields["nw_ttl"] == packet.fields["nw_ttl"] - 1


@pytest.mark.parametrize(
    ("prefix", "target"), [("192.168.1.0/24", "192.168.1.5"), ("fd00:51::/64", "fd00:51::5")]
)
def test_next_hops_of_a_learned_prefix_share_its_packets(prefix: str, target: str) -> None:
    learned = RemotePrefix("r1", prefix, LEAVES)
    world = switch(compiled(Change(Router, "r1", R1), Change(RemotePrefix, learned.id, learned)))
    assert A.ofport is not None
    for link, leaf in enumerate(LEAVES):
        (sent,) = world.trace(ping(A, target), A.ofport, link=link).arrivals
        assert isinstance(sent, Sent)
        assert (str(ip_address(sent.vtep)), sent.tun_id) == (leaf.vtep, VNI["r1"])
        assert sent.packet.fields["eth_dst"] == mac_number(leaf.mac)


def test_a_route_of_the_router_itself_comes_before_an_equal_one_that_it_learned() -> None:
    assert A.ofport is not None
    (end,) = SWITCH.trace(ping(A, "10.7.0.1"), A.ofport).arrivals
    assert isinstance(end, Delivered)


@pytest.mark.parametrize(
    ("target", "receiver"),
    [(A.ip, A), (A.ip6, A), (B.ip, B), (B.ip6, B), ("10.7.0.1", M), ("fd00:7::1", M)],
)
def test_packet_from_the_far_router_reaches_local_endpoints_and_networks_behind_them(
    target: str, receiver: Routed
) -> None:
    (end,) = arriving(target).arrivals
    assert isinstance(end, Delivered)
    assert end.ofport == receiver.ofport


@pytest.mark.parametrize("target", ["10.1.0.1", "fd00:2::1"])
def test_gateways_answer_it_back_to_where_it_came_from(target: str) -> None:
    (end,) = arriving(target).arrivals
    assert isinstance(end, Answered)
    assert end.packet.fields["eth_dst"] == mac_number(RACK_MAC)


@pytest.mark.parametrize("target", ["10.99.0.1", "10.2.0.99", "fd00:8::1"])
def test_undeliverable_packet_from_the_far_router_is_punted_to_inform_its_sender(target: str) -> None:
    (end,) = arriving(target).ends
    assert isinstance(end, Punted)


@pytest.mark.parametrize("target", [A2.ip, B2.ip6, "192.168.0.5"])
def test_it_reaches_nothing_else(target: str) -> None:
    """Neither another host nor the way back to the rack."""
    trace = arriving(target)
    assert trace.arrivals == ()
    assert trace.drop is not None
    assert trace.drop.table == Table.TRANSPORT


def test_nor_does_it_come_by_a_router_that_does_not_take_part() -> None:
    packet = packets.echo_request(mac_number(RACK_MAC), mac_number(A.mac), "192.168.0.1", A.ip)
    trace = SWITCH.trace(packet, TUNNELS[Transport.VXLAN], tun_id=VNI["r2"], tun_src=int(ip_address(RACK)))
    assert trace.arrivals == ()
    assert not any(isinstance(end, Punted) and end.userdata[0] == Punt.NO_ROUTE for end in trace.ends)
