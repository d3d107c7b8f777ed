"""A router that is asked to routes multicast to subscribers in its own networks, once each."""

from collections.abc import Mapping

import pytest
from msgspec.structs import replace
from tests.trace.declared import check
from tests.trace.scenes import routed_scene as scene
from tests.trace.scenes.routed_scene import A2, B2, F2, X2, A, B, F, M, Routed, X
from tests.trace.scenes.scene import TUNNELS, known, switch

from plait.compile import compile_all
from plait.flows import packet
from plait.flows.address_numbers import mac_number, multicast_mac
from plait.flows.flow import Flow
from plait.flows.trace import Delivered, Punted, Sent, Switch
from plait.model.entities import Network, Transport
from plait.model.routing.routers import Router, RouterInterface
from plait.model.view.numbering import renumber
from plait.model.view.records import Change

WIDE = ("239.1.1.1", "ff05::1:1")
OF_LINK = ("224.0.0.18", "ff02::12")
DB, WEB = 200, 100


def routing(*more: Change, multicast: bool = True) -> Switch:
    """Subscribers in each network, here and elsewhere; r1 routes multicast."""
    changes = [
        change
        for each in (M, A2, B, B2, F, F2, X, X2)
        for change in known(replace(each, multicast=WIDE + OF_LINK))
    ]
    changes.append(Change(Router, "r1", Router(id="r1", name="r1", vni=1001, multicast=multicast)))
    view = scene.world()
    view.apply(renumber(view, view.apply([*changes, *more])))
    compiler = compile_all(view)
    assert not compiler.failures
    for key, entry in compiler.flows.items():
        check(Flow(key, entry.instructions))
    return switch(compiler)


def datagram(sender: Routed, group: str, *, ttl: int = 8, source: str = "", size: int = 100) -> packet.Packet:
    source = source or (sender.ip6 if ":" in group else sender.ip)
    made = packet.udp(mac_number(sender.mac), multicast_mac(group), source, group, 5000, size_bytes=size)
    return packet.Packet({**made.fields, "nw_ttl": ttl}, made.size_bytes)


def copies(of: Switch, sent: packet.Packet, in_port: int | None, **more: int) -> Mapping[int, int]:
    """Return the TTL of each copy: by its port, or by its VNI if it leaves in a tunnel."""
    ends = of.trace(sent, in_port or 0, **more).arrivals  # type: ignore[arg-type]
    assert not any(isinstance(each, Punted) for each in ends)
    found = {
        each.ofport if isinstance(each, Delivered) else each.tun_id: each.packet.fields["nw_ttl"]
        for each in ends
        if isinstance(each, Delivered | Sent)
    }
    assert len(found) == len(ends)
    return found


@pytest.mark.parametrize("group", WIDE)
def test_a_packet_reaches_the_routers_networks_and_neither_a_peers_nor_a_tenants(group: str) -> None:
    assert copies(routing(), datagram(A, group), A.ofport) == {M.ofport: 8, WEB: 8, B.ofport: 7, DB: 7}


@pytest.mark.parametrize("group", WIDE)
def test_a_routed_copy_comes_from_the_gateways_mac(group: str) -> None:
    ends = routing().trace(datagram(A, group), A.ofport).arrivals
    macs = {each.ofport: each.packet.fields["eth_src"] for each in ends if isinstance(each, Delivered)}
    gateway = scene.gateway_mac("db", 6 if ":" in group else 4)
    assert macs == {M.ofport: mac_number(A.mac), B.ofport: mac_number(gateway)}


@pytest.mark.parametrize("group", WIDE)
def test_a_packet_stays_in_its_network_unless_the_router_is_asked(group: str) -> None:
    assert copies(routing(multicast=False), datagram(A, group), A.ofport) == {M.ofport: 8, WEB: 8}


@pytest.mark.parametrize("group", OF_LINK)
def test_a_group_of_the_link_is_not_routed(group: str) -> None:
    assert copies(routing(), datagram(A, group), A.ofport) == {M.ofport: 8, WEB: 8}


@pytest.mark.parametrize("group", WIDE)
def test_a_packet_with_its_last_hop_stays_without_an_error(group: str) -> None:
    assert copies(routing(), datagram(A, group, ttl=1), A.ofport) == {M.ofport: 1, WEB: 1}
    assert copies(routing(), datagram(A, group, ttl=2), A.ofport)[B.ofport] == 1


@pytest.mark.parametrize(("group", "source"), [(WIDE[0], B.ip), (WIDE[1], B.ip6), (WIDE[1], M.link_local)])
def test_a_packet_from_outside_of_the_subnet_is_not_routed(group: str, source: str) -> None:
    assert copies(routing(), datagram(M, group, source=source), M.ofport) == {WEB: 8}


@pytest.mark.parametrize("group", WIDE)
def test_a_packet_from_another_host_is_not_routed_again(group: str) -> None:
    assert copies(routing(), datagram(A2, group), TUNNELS[Transport.VXLAN], tun_id=WEB) == {M.ofport: 8}


@pytest.mark.parametrize("group", WIDE)
def test_a_packet_too_large_for_another_network_reaches_its_own(group: str) -> None:
    assert copies(routing(), datagram(A, group, size=1301), A.ofport) == {M.ofport: 8, WEB: 8}
    assert DB in copies(routing(), datagram(A, group, size=1300), A.ofport)


def test_two_routers_between_the_same_networks_make_one_copy() -> None:
    second = [Change(Router, "r4", Router(id="r4", name="r4", vni=1004, multicast=True))]
    for each in (each for each in scene.interfaces() if each.router == "r1" and each.version == 4):
        beside = replace(each, router="r4", address=each.address + "00", mac="02:98:00:00:00:01")
        second.append(Change(RouterInterface, beside.id, beside))
    assert set(copies(routing(*second), datagram(A, WIDE[0]), A.ofport)) == {M.ofport, WEB, B.ofport, DB}


def test_a_physical_network_takes_no_part() -> None:
    on_wire = Change(Network, "db", Network(id="db", name="db", vni=DB, physical="office"))
    assert copies(routing(on_wire), datagram(A, WIDE[0]), A.ofport) == {M.ofport: 8, WEB: 8}
    assert copies(routing(on_wire), datagram(B, WIDE[0]), B.ofport) == {}
