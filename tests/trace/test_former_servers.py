"""A guest's packets to the servers that Plait has replaced, and its leases. The world is `outside_scene`."""

from ipaddress import IPv4Address

import pytest
from msgspec.structs import replace
from tests.trace.declared import check
from tests.trace.scenes.outside_scene import UPLINK, A, X, view_of
from tests.trace.scenes.scene import switch

from plait.agent.punts.dhcp import _leases
from plait.compile import compile_all
from plait.features.metadata.view import MetadataAddresses
from plait.flows import packet as packets
from plait.flows.address_numbers import mac_number
from plait.flows.alias import DETOUR_PORT, SERVICES_MAC
from plait.flows.flow import Flow
from plait.flows.packet import Packet
from plait.flows.punt import Punt
from plait.flows.trace import Answered, Delivered, End, Punted
from plait.flows.trunk import trunk_end
from plait.model.entities import DhcpOption, FixedAddress, FormerRole, FormerServer, Network, Port, Subnet
from plait.model.routing.routers import RouterInterface
from plait.model.view.lens import Lens
from plait.model.view.numbering import renumber
from plait.model.view.records import Change, HostServices, Uplinks
from plait.model.view.view import View
from plait.wire.dhcp import Option

SERVICES = HostServices(65010, SERVICES_MAC)
METADATA = "192.0.2.254"
FIRST, SECOND = "fa:16:3e:00:00:02", "fa:16:3e:00:00:03"
DNS = FormerRole.DNS
OVN = FormerServer("10.1.0.2", FIRST, FormerRole.METADATA)
SERVERS = {
    "web4": (FormerServer("10.1.0.2", FIRST, DNS), FormerServer("10.1.0.3", SECOND, DNS)),
    "web6": (FormerServer("fd00:1::2", FIRST, DNS),),
}
ADDRESSES = FixedAddress("web4", A.ip), FixedAddress("web6", A.ip6)
SCENE = view_of("h1")
UNROUTED = [Change(RouterInterface, each.id, None) for each in SCENE.all(RouterInterface)]

each_server = pytest.mark.parametrize(
    "server", [*SERVERS["web4"], *SERVERS["web6"]], ids=lambda at: at.address
)
each_layout = pytest.mark.parametrize("layout", ["routed", "without router", "without gateway", "provider"])


def edit(kind: type, id: str, **fields: object) -> Change:
    return Change(kind, id, replace(SCENE.get(kind, id), **fields))


def world(layout: str, *more: Change) -> View:
    gateway = {"gateway": None} if layout == "without gateway" else {}
    changes = [
        Change(HostServices, "", SERVICES),
        Change(MetadataAddresses, "", MetadataAddresses((METADATA,))),
        edit(Port, "a", tenant="t", has_metadata=True, addresses=ADDRESSES),
        *(edit(Subnet, id, former_servers=servers, **gateway) for id, servers in SERVERS.items()),
        *(() if layout == "routed" else UNROUTED),
    ]
    if layout == "provider":
        changes += [
            edit(Network, "web", physical="lan"),
            Change(Uplinks, "", Uplinks((("lan", UPLINK + 1), ("wan", UPLINK)))),
        ]
    view = view_of("h1")
    view.apply(renumber(view, view.apply([*changes, *more])))
    return view


def ends(packet: Packet, layout: str = "routed", *more: Change, ofport: int | None = A.ofport) -> list[End]:
    compiler = compile_all(world(layout, *more))
    for key, entry in compiler.flows.items():
        check(Flow(key, entry.instructions))
    assert ofport is not None
    return list(switch(compiler).trace(packet, ofport).ends)


def own(address: str) -> str:
    return A.ip6 if ":" in address else A.ip


def is_to_services(found: list[End]) -> bool:
    return [each.ofport for each in found if isinstance(each, Delivered)] == [SERVICES.ofport]


@each_layout
@each_server
def test_a_former_server_keeps_its_mac_and_answers_pings(layout: str, server: FormerServer) -> None:
    mac, source = mac_number(server.mac), own(server.address)
    request = packets.request(A.mac, source, server.address)
    for packet in (request, packets.echo_request(mac_number(A.mac), mac, source, server.address)):
        (reply,) = ends(packet, layout)
        assert isinstance(reply, Answered)
        assert reply.packet.fields["eth_src"] == mac


@each_layout
@each_server
def test_dns_queries_to_a_former_server_reach_the_resolver(layout: str, server: FormerServer) -> None:
    for build in (packets.udp, packets.tcp):
        query = build(mac_number(A.mac), mac_number(server.mac), own(server.address), server.address, 53)
        assert is_to_services(ends(query, layout))


@each_layout
def test_renewals_and_metadata_requests_are_served_at_any_mac(layout: str) -> None:
    for mac in (mac_number(FIRST), 0xFA163E123456):
        renewal = packets.udp(mac_number(A.mac), mac, A.ip, "10.1.0.2", 67)
        renewal = replace(renewal, fields={**renewal.fields, "udp_src": 68})
        (punted,) = ends(renewal, layout)
        assert isinstance(punted, Punted)
        assert punted.userdata[0] == Punt.DHCP
        assert is_to_services(ends(packets.tcp(mac_number(A.mac), mac, A.ip, METADATA, 80), layout))


def test_no_host_answers_another_tenant_or_the_uplink_for_a_former_server() -> None:
    of_twin = ends(packets.request(X.mac, X.ip, "10.1.0.2"), ofport=X.ofport)
    of_uplink = ends(
        packets.request("02:00:00:00:00:99", "10.1.0.99", "10.1.0.2"), "provider", ofport=UPLINK + 1
    )
    assert not any(isinstance(each, Answered) for each in (*of_twin, *of_uplink))


@pytest.mark.parametrize(
    ("server", "is_intercepted"),
    [
        ("9.9.9.9", True),
        ("203.0.113.53", True),
        ("2001:db8::53", True),
        ("224.0.0.251", False),
        ("fe80::1", False),
    ],
)
def test_queries_to_any_server_pass_the_resolver_only_after_ovn(server: str, is_intercepted: bool) -> None:
    def is_detoured(*more: Change) -> bool:
        query = packets.udp(mac_number(A.mac), 0x020000000099, own(server), server, 53)
        found = ends(query, "routed", *more)
        return is_to_services(found) and found[-1].packet.fields["udp_dst"] == DETOUR_PORT

    of_ovn = edit(Subnet, "web4", former_servers=(OVN,))
    assert (is_detoured(), is_detoured(of_ovn)) == (False, is_intercepted)
    both = {"web4": OVN, "web6": replace(OVN, address="fd00:1::2")}
    own_subnet, named = ("web6", "64:ff9b::35") if ":" in server else ("web4", "198.51.100.53")
    with_server = [
        edit(Subnet, id, former_servers=(former,), dns=(named,) if id == own_subnet else ())
        for id, former in both.items()
    ]
    assert not is_detoured(*with_server), "the leases of this IP version name only known servers"


def leased(option: Option, layout: str, *more: Change) -> bytes:
    leases = _leases(Lens(world(layout, *more)), 1)
    assert leases is not None
    return leases.leases[0].options.get(option, b"")


@pytest.mark.parametrize(
    ("layout", "servers"),
    [
        ("routed", "10.1.0.1 10.1.0.2 10.1.0.3"),
        ("without router", "10.1.0.2 10.1.0.1 10.1.0.3"),
        ("without gateway", "10.1.0.2 10.1.0.3"),
        ("provider", "10.1.0.2 169.254.169.253 10.1.0.3"),
    ],
)
def test_leases_also_name_former_dns_servers(layout: str, servers: str) -> None:
    expected = b"".join(IPv4Address(each).packed for each in servers.split())
    assert leased(Option.DNS_SERVERS, layout) == expected


@pytest.mark.parametrize("layout", ["without router", "without gateway", "provider"])
@pytest.mark.parametrize("servers", [SERVERS["web4"], ()], ids=["migrated", "created later"])
def test_leases_route_the_metadata_on_the_link_without_a_router(
    layout: str, servers: tuple[FormerServer, ...]
) -> None:
    subnet = Change(Subnet, "web4", replace(world(layout).get(Subnet, "web4"), former_servers=servers))
    assert bytes((32, 192, 0, 2, 254, 0, 0, 0, 0)) in leased(Option.CLASSLESS_ROUTES, layout, subnet)
    (reply,) = ends(packets.request(A.mac, A.ip, METADATA), layout, subnet)
    assert isinstance(reply, Answered)


@pytest.mark.parametrize(("router", "default"), [("0a010009", bytes((0, 10, 1, 0, 9))), ("", b"")])
def test_the_route_to_the_metadata_keeps_a_ports_own_router(router: str, default: bytes) -> None:
    options = (DhcpOption(4, Option.ROUTER, router),)
    port = edit(Port, "a", tenant="t", has_metadata=True, addresses=ADDRESSES, dhcp_options=options)
    routes = leased(Option.CLASSLESS_ROUTES, "without router", port)
    assert routes == bytes((32, 192, 0, 2, 254, 0, 0, 0, 0)) + default


def test_leases_route_the_metadata_on_the_link_while_ovn_may_return() -> None:
    on_link, of_ovn = bytes((32, 192, 0, 2, 254, 0, 0, 0, 0)), edit(Subnet, "web4", former_servers=(OVN,))
    assert on_link not in leased(Option.CLASSLESS_ROUTES, "routed")
    assert on_link in leased(Option.CLASSLESS_ROUTES, "routed", of_ovn)
    assert leased(Option.DNS_SERVERS, "routed", of_ovn) == bytes((10, 1, 0, 1))


def test_a_bare_metal_machine_reaches_a_former_server_at_its_cached_mac() -> None:
    machine = edit(Port, "a", tenant="t", addresses=ADDRESSES, is_bare_metal=True, device=None)
    query = packets.udp(mac_number(A.mac), mac_number(FIRST), A.ip, "10.1.0.2", 53)
    (into_port,) = ends(query, "provider", machine, ofport=UPLINK + 1)
    assert into_port.ofport == trunk_end(1)
