"""Packets at the border. The world is `routed_scene`'s; the network web and the router r1 are shared."""

from functools import cache
from ipaddress import ip_address
from operator import attrgetter

import pytest
from msgspec.structs import replace
from tests.trace.declared import check
from tests.trace.scenes.routed_scene import (
    A2,
    B2,
    NETWORKS,
    VNI,
    A,
    B,
    F,
    Routed,
    X,
    gateway_mac,
    interfaces,
    world,
)
from tests.trace.scenes.scene import ME, TUNNELS, VTEPS

from plait.agent.evpn_segments import network_segments
from plait.apps.catalogue import BORDER
from plait.apps.external import _forbidden
from plait.apps.gateway_routes import FROM_OUTSIDE_MAC
from plait.compile import app_of, compile_all
from plait.features.border import faults
from plait.features.border.exports import own_routes
from plait.features.border.model import BgpNeighbour, Border, ForeignNeighbour
from plait.features.border.view import unlearned_vnis
from plait.features.chains.flows import CHAINED_MAC
from plait.features.on_demand.networks import asked_networks
from plait.flows import packet as packets
from plait.flows.address_numbers import ALL_NODES_MAC, ipv6_number, mac_number
from plait.flows.flow import Flow
from plait.flows.packet import BROADCAST_MAC, Packet
from plait.flows.pipeline import USUALLY_EMPTY, Table
from plait.flows.punt import Punt, meter_of_asker
from plait.flows.trace import Answered, Delivered, Punted, Sent, Switch
from plait.model.engines.containers import Egress, takes_default_route
from plait.model.entities import FixedAddress, LiveHost, Network, Port, ReachMode, Subnet
from plait.model.routing.border import Foreign, ForeignMac, ForeignPrefix, ForeignVtep
from plait.model.routing.route_targets import private_target
from plait.model.routing.routers import Router, router_mac
from plait.model.security.policy import Protocol
from plait.model.services import Backend, Service, ServicePort
from plait.model.view.lens import Lens
from plait.model.view.numbering import renumber
from plait.model.view.records import Change, Uplinks
from plait.model.view.view import View
from plait.reach.evpn.routes import Distinguishers, MacRoute
from plait.wire.openflow.instructions import meter

PORT, HERE, RACK, LEAF = 65004, "192.0.2.11", "192.0.2.50", "192.0.2.51"
MACHINE, QUIET = Routed("machine", "web", 200), Routed("quiet", "web", 201)
TARGETS = ("65000:100",)
SHOP = Service(
    id="shop",
    name="shop",
    network="web",
    mac="02:00:00:00:00:50",
    addresses=(FixedAddress("web4", "10.1.0.80"),),
    ports=(ServicePort(Protocol.TCP, 80, 8080),),
)


def put(
    *records: Foreign | ForeignNeighbour | Network | Port | Router | Subnet | Service | Backend,
) -> tuple[Change, ...]:
    return tuple(Change(type(record), record.id, record) for record in records)


INSIDE = put(
    *(Subnet(id=at.subnet, name=at.subnet, network=at.network, prefix=at.prefix) for at in interfaces()),
    SHOP,
    Backend(service="shop", port="a", network="web", ips=(A.ip,), slots=(0,)),
)
OPEN = (
    Change(Border, "", Border(HERE, PORT)),
    Change(LiveHost, ME, LiveHost(name=ME, vtep=VTEPS[ME], border=HERE)),
    Change(LiveHost, "h2", LiveHost(name="h2", vtep=VTEPS["h2"], border="192.0.2.12")),
)
SHARED = put(
    replace(NETWORKS[0], export_targets=TARGETS),
    Router(id="r1", name="r1", vni=VNI["r1"], import_targets=TARGETS),
)
LEARNED = put(
    ForeignVtep("web", RACK, floods=True),
    ForeignVtep("web", LEAF),
    ForeignVtep("twin", RACK, floods=True),  # As just after `network unshare`.
    ForeignVtep("r1", RACK),
    ForeignMac("web", MACHINE.mac, RACK, (MACHINE.ip, MACHINE.ip6)),
    ForeignPrefix("r1", "192.168.0.0/24", ((RACK, MACHINE.mac),)),
    ForeignNeighbour("web", "10.1.0.202", MACHINE.mac),
    # The rack also claims members.
    ForeignNeighbour("web", A2.ip, MACHINE.mac),
    ForeignMac("web", A2.mac, RACK),
    ForeignMac("web", "02:00:00:00:01:00", RACK, (A.ip, A2.ip, A2.ip6)),
    ForeignPrefix("r1", f"{B2.ip}/32", ((RACK, MACHINE.mac),)),
)
ALL = (*OPEN, *SHARED, *LEARNED)
UNSHARED_ROUTER = put(Router(id="r1", name="r1", vni=VNI["r1"]))
ONLY_BRIDGING = (Change(ForeignVtep, f"r1/{RACK}", None),)
ANYCAST = put(ForeignMac("web", "02:aa:00:00:00:01", RACK, ("10.1.0.1",)))
LEFT_OUT = (Change(LiveHost, "h2", LiveHost(name="h2", vtep=VTEPS["h2"])),)
OTHER_FABRIC = (Change(LiveHost, "h2", replace(OPEN[-1].value, unlearned_vnis=(100,))),)
DISABLED = put(replace(NETWORKS[0], export_targets=TARGETS, enabled=False))
PHYSICAL = (*put(replace(NETWORKS[1], physical="wire")), Change(Uplinks, "", Uplinks((("wire", 64001),))))
both = pytest.mark.parametrize(("version", "ip"), [(4, attrgetter("ip")), (6, attrgetter("ip6"))])


def view_with(*changes: Change) -> View:
    view = world()
    view.apply(renumber(view, view.apply([*INSIDE, *changes])))
    return view


@cache
def flows(*more: Change) -> list[Flow]:
    return [Flow(key, entry.instructions) for key, entry in compile_all(view_with(*ALL, *more)).flows.items()]


@cache
def switch(*more: Change) -> Switch:
    return Switch(flows(*more), (), (*TUNNELS.values(), PORT))


def ping(source_mac: str, target_mac: str, source: str, target: str) -> Packet:
    return packets.echo_request(mac_number(source_mac), mac_number(target_mac), source, target)


def reply(mac: str, address: str) -> Packet:
    """Return an ARP reply or an advertisement to A. The latter is from a link-local address."""
    if ":" in address:
        packet, fields = (
            packets.request(mac, "fe80::99", address),
            {"icmpv6_type": 136, "ipv6_dst": ipv6_number(A.ip6)},
        )
    else:
        packet, fields = packets.request(mac, address, A.ip), {"arp_op": 2}
    return replace(packet, fields={**packet.fields, **fields, "eth_dst": mac_number(A.mac)})


def arrivals(packet: Packet, *more: Change, vni: int = 100, vtep: str = RACK) -> list[type]:
    trace = switch(*more).trace(packet, PORT, tun_id=vni, tun_src=int(ip_address(vtep)))
    return [type(end) for end in trace.arrivals]


def tunnels(sender: Routed, packet: Packet) -> list[tuple[bool, str]]:
    """Return whether each copy takes the border's port, and its VTEP."""
    ends = switch().trace(packet, sender.ofport or 0).arrivals
    return [(end.ofport == PORT, str(ip_address(end.vtep))) for end in ends if isinstance(end, Sent)]


def test_flows_are_as_declared() -> None:
    assert {flow.table for flow in flows()} >= {*USUALLY_EMPTY} - {Table.SCREEN, Table.TUNNEL_SENDERS}
    for flow in flows():
        check(flow)


@pytest.mark.parametrize("changes", [SHARED, OPEN], ids=["no neighbour", "nothing shared"])
def test_a_closed_border_has_no_flow(changes: tuple[Change, ...]) -> None:
    apps = {app_of(entry.cookie) for entry in compile_all(view_with(*changes, *LEARNED)).flows.values()}
    assert apps.isdisjoint(app.number for app in BORDER)


@pytest.mark.parametrize(("source", "target"), [(MACHINE.ip, A.ip), (MACHINE.ip6, A.ip6)])
def test_only_an_announced_vtep_reaches_only_a_shared_network(source: str, target: str) -> None:
    packet = ping(MACHINE.mac, A.mac, source, target)
    assert arrivals(packet) == [Delivered]
    assert arrivals(packet, vtep="192.0.2.99") == []
    assert arrivals(packet, vni=400) == []
    assert arrivals(ping(MACHINE.mac, A2.mac, source, target)) == []
    assert tunnels(A, ping(A.mac, MACHINE.mac, target, source)) == [(True, RACK)]


@pytest.mark.parametrize("source", [A2.ip, A2.ip6, A2.link_local, B2.ip, F.ip6, "10.1.0.1", "10.1.0.80"])
def test_an_address_of_the_cluster_is_no_foreign_source(source: str) -> None:
    target = A.ip6 if ":" in source else A.ip
    assert arrivals(ping(MACHINE.mac, A.mac, source, target)) == []
    assert arrivals(ping(MACHINE.mac, router_mac(HERE), source, target), vni=VNI["r1"]) == []


def test_a_member_s_mac_is_no_foreign_source() -> None:
    assert arrivals(ping(A2.mac, A.mac, MACHINE.ip, A.ip)) == []


def test_a_foreign_router_advertisement_is_dropped() -> None:
    packet = ping(MACHINE.mac, A.mac, MACHINE.link_local, A.ip6)
    assert arrivals(replace(packet, fields={**packet.fields, "icmpv6_type": 134})) == []


@pytest.mark.parametrize(("free", "member"), [(QUIET.ip, A2.ip), (QUIET.ip6, A2.ip6)])
def test_a_reply_passes_if_its_mac_has_a_route_and_it_claims_no_member(free: str, member: str) -> None:
    assert arrivals(reply(MACHINE.mac, free)) == [Delivered]
    assert arrivals(reply(QUIET.mac, free)) == []
    assert arrivals(reply(MACHINE.mac, member)) == []


def test_no_route_takes_a_packet_between_members_to_the_border() -> None:
    assert tunnels(A, ping(A.mac, A2.mac, A.ip, A2.ip)) == [(False, VTEPS["h2"])]
    assert tunnels(A, ping(A.mac, gateway_mac("web", 4), A.ip, B2.ip)) == [(False, VTEPS["h2"])]
    assert tunnels(B, ping(B.mac, gateway_mac("db", 4), B.ip, A2.ip)) == [(False, VTEPS["h2"])]
    assert tunnels(A, ping(A.mac, QUIET.mac, A.ip, QUIET.ip)) == []
    for own, asked in ((A.ip, A2.ip), (A.ip6, A2.ip6)):
        (answer,) = switch().trace(packets.request(A.mac, own, asked), 1).arrivals
        assert isinstance(answer, Answered)
        assert answer.packet.fields["eth_src"] == mac_number(A2.mac)


def test_an_unshared_router_joins_no_other_network_to_foreign_machines() -> None:
    for address in (MACHINE.ip, QUIET.ip):
        (end,) = switch(*UNSHARED_ROUTER).trace(ping(B.mac, gateway_mac("db", 4), B.ip, address), 2).arrivals
        assert end.userdata[0] == Punt.NO_HOST
    assert arrivals(ping(MACHINE.mac, gateway_mac("web", 4), MACHINE.ip, B.ip), *UNSHARED_ROUTER) == []


@both
def test_a_shared_router_routes_between_foreign_machines_and_only_its_own_networks(version: int, ip) -> None:
    assert tunnels(B, ping(B.mac, gateway_mac("db", version), ip(B), ip(MACHINE))) == [(True, RACK)]
    for sender, target, reason in (
        (B, QUIET, Punt.FOREIGN_HOP),
        (F, QUIET, Punt.NO_HOST),
        (F, MACHINE, Punt.NO_HOST),
    ):
        packet = ping(sender.mac, gateway_mac(sender.network, version), ip(sender), ip(target))
        assert [end.userdata[0] for end in switch().trace(packet, sender.ofport).arrivals] == [reason]
    for mac, vni, relayed in ((router_mac(HERE), VNI["r1"], []), (gateway_mac("web", version), 100, [Sent])):
        ends = [arrivals(ping(MACHINE.mac, mac, ip(MACHINE), ip(to)), vni=vni) for to in (B, B2, F)]
        assert ends == [[Delivered], relayed, []]


@both
@pytest.mark.parametrize(("network", "end"), [((), Sent), (PHYSICAL, Delivered)], ids=["tunnel", "uplink"])
@pytest.mark.parametrize("closed", [LEFT_OUT, OTHER_FABRIC], ids=["left out", "other fabric"])
def test_a_gateway_passes_no_foreign_packet_to_a_host_that_does_not_share_its_border(
    version: int, ip, network: tuple[Change, ...], end: type, closed: tuple[Change, ...]
) -> None:
    packet = ping(MACHINE.mac, gateway_mac("web", version), ip(MACHINE), ip(B2))
    assert (arrivals(packet, *network), arrivals(packet, *network, *closed)) == ([end], [])
    own = ping(A.mac, gateway_mac("web", version), ip(A), ip(B2))
    assert [type(at) for at in switch(*network, *closed).trace(own, 1).arrivals] == [end]
    for flow in flows(*network, *closed):
        check(flow)


def test_a_host_reports_its_networks_without_a_vtep_only_if_hosts_differ_in_their_neighbours() -> None:
    def reported(hosts: tuple[str, ...], *changes: Change) -> tuple[int, ...]:
        neighbour = BgpNeighbour(address=RACK, asn=1, local_asn=1, hosts=hosts)
        return unlearned_vnis(view_with(Change(BgpNeighbour, RACK, neighbour), *SHARED, *changes))

    assert reported((ME,), *OPEN) == (100,)
    assert reported((ME,), *OPEN, *LEARNED) == reported((), *OPEN) == reported(("h2",)) == ()


@both
def test_a_disabled_network_carries_nothing_for_its_foreign_machines(version: int, ip) -> None:
    for mac, vni in ((router_mac(HERE), VNI["r1"]), (gateway_mac("web", version), 100)):
        assert arrivals(ping(MACHINE.mac, mac, ip(MACHINE), ip(B)), *DISABLED, vni=vni) == []
    for target in (MACHINE, QUIET):
        (end,) = (
            switch(*DISABLED).trace(ping(B.mac, gateway_mac("db", version), ip(B), ip(target)), 2).arrivals
        )
        assert end.userdata[0] == Punt.NO_HOST


def test_a_disabled_network_has_no_route_and_leaves_its_router_s_other_networks_open() -> None:
    view = view_with(*ALL, *DISABLED)
    segments = network_segments(view, view.all(Network), derives=lambda network: False)
    completed = {id: segment.completed(65000) for id, segment in segments.items()}
    assert not [*own_routes(view, completed, HERE, Distinguishers(HERE))]
    routed = ping(MACHINE.mac, router_mac(HERE), "192.168.0.5", B.ip)
    assert arrivals(routed, *DISABLED, vni=VNI["r1"]) == [Delivered]


@pytest.mark.parametrize("marker", [CHAINED_MAC, FROM_OUTSIDE_MAC])
def test_a_mac_by_which_hosts_mark_packets_is_no_foreign_source(marker: int) -> None:
    assert arrivals(packets.echo_request(marker, mac_number(A.mac), MACHINE.ip, A.ip)) == []


def test_a_service_behind_the_gateway_serves_only_its_stretched_subnets_while_they_are_enabled() -> None:
    books = replace(
        SHOP, id="books", name="books", network="db", addresses=(FixedAddress("db4", "10.2.0.80"),)
    )
    service = put(books, Backend(service="books", port="b", network="db", ips=(B.ip,), slots=(0,)))

    def is_balanced(source: str, *more: Change) -> bool:
        request = packets.tcp(
            mac_number(MACHINE.mac), mac_number(gateway_mac("web", 4)), source, "10.2.0.80", 80
        )
        trace = switch(*service, *more).trace(request, PORT, tun_id=100, tun_src=int(ip_address(RACK)))
        return Table.BORDER_SLOT in [step.table for step in trace.steps]

    assert is_balanced(MACHINE.ip)
    assert not is_balanced("172.20.0.5")
    assert not is_balanced(MACHINE.ip, *DISABLED)
    assert not is_balanced(MACHINE.ip, *put(replace(NETWORKS[1], enabled=False)))


def test_an_address_that_a_probe_has_found_needs_the_agent_no_more() -> None:
    assert tunnels(B, ping(B.mac, gateway_mac("db", 4), B.ip, "10.1.0.202")) == [(True, RACK)]


def test_a_member_is_guarded_in_each_stretched_network_of_its_router() -> None:
    both = put(replace(NETWORKS[1], export_targets=TARGETS))
    assert arrivals(ping(MACHINE.mac, A.mac, "10.2.0.200", A.ip)) == []
    assert arrivals(ping(MACHINE.mac, A.mac, "10.2.0.200", A.ip), *both) == [Delivered]
    assert arrivals(ping(MACHINE.mac, A.mac, B2.ip, A.ip), *both) == []


@pytest.mark.ci
def test_the_gateway_answers_foreign_machines_only_if_the_fabric_has_none() -> None:
    request = packets.request(MACHINE.mac, MACHINE.ip, "10.1.0.1")
    assert arrivals(request, *ONLY_BRIDGING) == [Answered]
    for changes in ((), (*ONLY_BRIDGING, *ANYCAST), (*ONLY_BRIDGING, *UNSHARED_ROUTER)):
        assert Answered not in arrivals(request, *changes)


def test_another_cluster_that_routes_is_not_the_fabric_s_gateway() -> None:
    cluster = put(*(ForeignVtep(id, LEAF, targets=(*TARGETS, private_target(id))) for id in ("web", "r1")))
    request = packets.request(MACHINE.mac, MACHINE.ip, "10.1.0.1")
    assert arrivals(request, *ONLY_BRIDGING, *cluster) == [Answered]


def test_only_an_unshared_router_hides_the_fabric_s_gateway() -> None:
    assert not [*faults.hidden_gateways(view_with(*ALL, *ANYCAST))]
    (fault,) = faults.hidden_gateways(view_with(*ALL, *ANYCAST, *UNSHARED_ROUTER))
    assert "the unshared router 'r1' answers" in fault.text


def test_a_gateway_that_nobody_or_two_clusters_may_answer_for_is_reported() -> None:
    def reported(*changes: Change) -> list[tuple[str, str]]:
        found = faults.doubtful_gateways(view_with(*ALL, *changes))
        return [(fault.kind.code, fault.subject) for fault in found if ":" not in fault.subject]

    assert reported() == [("border-gateway-unseen", "web/10.1.0.1")]
    assert reported(*ANYCAST) == reported(*ONLY_BRIDGING) == reported(*UNSHARED_ROUTER) == []
    rival = put(ForeignPrefix("r1", "10.1.0.1/32", (("192.0.2.15", MACHINE.mac),), (private_target("r"),)))
    assert reported(*ONLY_BRIDGING, *rival) == [("border-duplicate", "web/10.1.0.1")]
    only_clusters = put(*(ForeignVtep("web", at, targets=(private_target("w"),)) for at in (RACK, LEAF)))
    assert reported(*ONLY_BRIDGING, *rival, *only_clusters) == reported(*ANYCAST, *rival) == []


def test_a_foreign_ping_of_the_gateway_passes_no_route() -> None:
    packet = ping(MACHINE.mac, gateway_mac("web", 4), MACHINE.ip, "10.1.0.1")
    trace = switch().trace(packet, PORT, tun_id=100, tun_src=int(ip_address(RACK)))
    assert [step.table for step in trace.steps[-2:]] == [Table.BORDER_TO, Table.LOCAL]
    assert len(trace.arrivals) == 1


def test_a_default_route_in_another_network_gets_a_notice() -> None:
    view = view_with(*ALL)
    assert not [*faults.other_default_routes(view)]
    ports = (replace(view.get(Port, id), namespace="/run/netns/a", is_secondary=id == "a") for id in "ax")
    view.apply(put(*ports, replace(NETWORKS[3], is_internal=True)))
    assert not [*faults.other_default_routes(view)]
    view.apply(put(NETWORKS[3]))
    assert [notice.subject for notice in faults.other_default_routes(view)] == ["a/web"]
    view.apply(UNSHARED_ROUTER)
    assert not [*faults.other_default_routes(view)]


def test_without_dockers_order_the_only_network_with_egress_has_the_default_route() -> None:
    one, other = (view_with(*ALL).get(Port, id) for id in "ax")
    assert takes_default_route(one, Egress.BY_GATEWAY, other, Egress.UNKNOWN)
    assert not takes_default_route(one, Egress.BY_GATEWAY, other, Egress.BY_GATEWAY)
    assert not takes_default_route(one, Egress.UNKNOWN, other, Egress.BY_GATEWAY)


def test_an_imported_wildcard_is_a_fault_in_the_reach_plane() -> None:
    exporting = replace(NETWORKS[2], export_targets=("*:300",))
    view = view_with(*SHARED, *put(replace(NETWORKS[1], import_targets=("*:200",)), exporting))
    assert [fault.subject for fault in faults.wildcards_in_plane(view)] == ["network 'db'"]


@pytest.mark.parametrize("address", [QUIET.ip, QUIET.ip6, A2.ip, A2.ip6, "10.1.0.1", "10.1.0.80"])
def test_the_agent_gets_no_announcement_of_the_cluster_s_addresses(address: str) -> None:
    packet, everybody = reply(QUIET.mac, address), ALL_NODES_MAC if ":" in address else BROADCAST_MAC
    ends = arrivals(replace(packet, fields={**packet.fields, "eth_dst": everybody}))
    assert ends == ([Punted] if address in (QUIET.ip, QUIET.ip6) else [])


def test_only_its_receiver_s_host_reports_a_packet_that_is_too_large() -> None:
    for receiver, ends in ((A, [Punted]), (A2, []), (QUIET, [])):
        assert (
            arrivals(replace(ping(MACHINE.mac, receiver.mac, MACHINE.ip, receiver.ip), size_bytes=1514))
            == ends
        )


def test_a_shared_router_shares_its_own_networks_and_not_its_peer_s() -> None:
    assert arrivals(ping(MACHINE.mac, router_mac(HERE), "192.168.0.5", B.ip), vni=VNI["r1"]) == [Delivered]
    assert arrivals(ping(MACHINE.mac, router_mac(HERE), "192.168.0.5", F.ip), vni=VNI["r1"]) == []
    assert tunnels(B, ping(B.mac, gateway_mac("db", 4), B.ip, "192.168.0.5")) == [(True, RACK)]
    assert tunnels(F, ping(F.mac, gateway_mac("far", 4), F.ip, "192.168.0.5")) == []


@pytest.mark.parametrize(
    ("own", "known", "unknown"), [(A.ip, MACHINE.ip, QUIET.ip), (A.ip6, MACHINE.ip6, QUIET.ip6)]
)
def test_only_unanswered_requests_go_to_the_vteps_with_a_type_3_route(
    own: str, known: str, unknown: str
) -> None:
    assert tunnels(A, packets.request(A.mac, own, unknown)) == [(True, RACK)]
    assert tunnels(A, packets.request(A.mac, own, known)) == []
    assert tunnels(X, packets.request(X.mac, own, unknown)) == []
    assert arrivals(packets.request(MACHINE.mac, known, own)) == [Answered]
    assert arrivals(packets.request(MACHINE.mac, known, unknown)) == ([] if ":" in own else [Punted])
    copying = switch().trace(packets.request(A.mac, own, unknown), 1).steps[-1].flow
    assert copying is not None
    assert copying.instructions.startswith(meter(meter_of_asker(1).id))


def test_a_host_announces_only_its_endpoints_and_services_in_shared_networks() -> None:
    view = view_with(*ALL)
    segments = network_segments(view, view.all(Network), derives=lambda network: False)
    completed = {id: segment.completed(65000) for id, segment in segments.items()}
    routes = [*own_routes(view, completed, HERE, Distinguishers(HERE))]
    assert {(route.vni, route.vtep) for route in routes} == {(100, HERE)}
    addresses = {route.ip for route in routes if isinstance(route, MacRoute)}
    assert addresses == {"", A.ip, A.ip6, "10.1.0.15", "fd00:1::f", "10.1.0.80"}


def test_endpoints_can_t_pose_as_their_host_to_a_neighbour() -> None:
    assert 179 in [fields.get("tcp_dst") for fields in _forbidden(Lens(view_with(*OPEN)), "")]


def test_a_shared_network_is_not_looked_up_on_demand() -> None:
    asking = replace(NETWORKS[0], reach=ReachMode.ASK)
    assert asked_networks(view_with(*put(asking))) == {"web"}
    assert not asked_networks(view_with(*put(replace(asking, export_targets=TARGETS))))


def test_foreign_claims_of_own_addresses_are_faults() -> None:
    view = view_with(*ALL)
    assert [fault.problem for fault in (*faults.duplicates(view), *faults.Overlaps(view))] == [
        f"{A.ip} of port 'a' in network 'web' is also behind VTEP {RACK}",
        f"VTEP {RACK} announces {B2.ip}/32, which lies in this cluster's subnet 10.2.0.0/24 and is ignored",
    ]


@pytest.mark.ci
def test_incremental_compilation_equals_full_compilation() -> None:
    view = view_with()
    compiler = compile_all(view)
    closing = (*LEFT_OUT, *PHYSICAL, *OPEN, *OTHER_FABRIC, *DISABLED, *SHARED)
    for change in (*reversed(ALL), *closing, *(replace(change, value=None) for change in ALL)):
        dirty = view.apply([change])
        compiler.update(dirty | view.apply(renumber(view, dirty)))
        assert compiler.flows == compile_all(view).flows, change
