"""The transport `direct`: which packets leave without a tunnel, and what arrives."""

from ipaddress import ip_address
from itertools import permutations

import pytest
from msgspec.structs import replace
from tests.support.stored import stored_with
from tests.trace.declared import check
from tests.trace.scenes.direct_scene import (
    CLUSTER,
    HOSTS,
    NETWORKS,
    PHYSICAL,
    PORTS,
    THINGS,
    datagram,
    link_of,
    site,
    way,
    with_host,
)

from plait.diagnose.path import Delivery, Path, SimulatedHost, address_of
from plait.flows import packet as packets
from plait.flows.address_numbers import mac_number
from plait.flows.flow import Flow
from plait.flows.packet import Packet
from plait.flows.pipeline import Table
from plait.flows.punt import Punt
from plait.flows.trace import Answered, Delivered, Punted
from plait.intent.lookup.stored_view import GATEWAY_MAC, Stored
from plait.model.networks.segments import DirectLink, DirectRange
from plait.model.underlay.direct import ConnectionEnds, DirectConnection
from plait.model.view.records import Change
from plait.wire.internet import TCP_ACK

both_families = pytest.mark.parametrize("family", [0, 1], ids=["IPv4", "IPv6"])
IN_TUNNELS = stored_with(*THINGS, *(replace(each, is_direct=False) for each in NETWORKS.values()))


def transport(path: Path) -> str:
    """The transport of a packet that arrived."""
    assert path.arrivals, path.losses
    assert path.legs[1].crossing is not None
    return path.legs[1].crossing.transport


def on_the_wire(source: str, target: str, family: int) -> Packet:
    (sent,) = site(PORTS[source].host or "").from_port(source, datagram(source, target, family)).ends
    assert isinstance(sent, Delivered)
    return sent.packet


def changed(packet: Packet, **fields: int) -> Packet:
    return Packet({**packet.fields, **fields}, packet.size_bytes)


@both_families
@pytest.mark.ci
def test_every_packet_arrives_as_it_would_by_tunnel(family: int) -> None:
    sites = {host: SimulatedHost(IN_TUNNELS.view(host)) for host in HOSTS}
    for source, target in permutations(PORTS.values(), 2):
        if source.host == target.host or (source.network == "blue") != (target.network == "blue"):
            continue
        packet = datagram(source.id, target.id, family)
        path = way(source.id, packet)
        (tunnelled,) = sites[source.host or ""].from_port(source.id, packet).arrivals
        assert path.arrivals == (Delivery(target.host or "", target.id),)
        assert path.received == (tunnelled.packet,)  # type: ignore[union-attr]
        has_no_address = "h4" in (source.host, target.host) or "grey" in (source.network, target.network)
        assert transport(path) == ("vxlan" if has_no_address else "direct"), (source.id, target.id)
        assert not any(leg.translations for leg in path.legs)


@pytest.mark.parametrize(
    ("target", "family", "mac", "ends"),
    [
        ("red2", 0, link_of(2).mac, ("172.16.0.34", "172.16.0.66")),
        ("green2", 1, link_of(2).mac, ("fd00:16::1:2", "fd00:16::2:4")),
        ("red3", 0, GATEWAY_MAC, ("172.16.0.34", "172.17.0.98")),
        ("red3", 1, GATEWAY_MAC, ("fd00:16::1:2", "fd00:17::3:2")),
    ],
)
def test_the_underlay_sees_only_its_own_addresses(
    target: str, family: int, mac: str, ends: tuple[str, str]
) -> None:
    sent = on_the_wire("red1", target, family)

    assert (address_of(sent, "src"), address_of(sent, "dst")) == ends
    assert (sent.fields["eth_src"], sent.fields["eth_dst"]) == (mac_number(link_of(1).mac), mac_number(mac))


@both_families
@pytest.mark.parametrize(
    ("end", "addresses", "table"),
    [
        ("src", ("172.16.0.9", "fd00:16::9"), Table.DIRECT_FROM),
        ("src", ("172.16.0.50", "fd00:16::1:50"), Table.DIRECT_FROM),
        ("src", ("10.1.0.11", "fd00:1::11"), Table.DIRECT_FROM),
        ("src", ("172.16.0.67", "fd00:16::2:3"), Table.DIRECT_FROM),
        ("src", ("172.16.0.35", "fd00:16::1:3"), Table.DIRECT_JOINED),
        ("dst", ("172.16.0.67", "fd00:16::2:3"), Table.DIRECT_JOINED),
        ("dst", ("172.17.0.98", "fd00:17::3:2"), Table.DIRECT_TO),
        ("dst", ("10.1.0.12", "fd00:1::12"), Table.DIRECT_TO),
    ],
    ids=[
        *("stranger", "free number", "inner source", "own range"),
        *("from other tenant", "to other tenant", "to third host", "inner destination"),
    ],
)
def test_a_host_admits_only_endpoints_that_may_reach_each_other(
    family: int, end: str, addresses: tuple[str, str], table: Table
) -> None:
    sent, address = on_the_wire("red1", "red2", family), ip_address(addresses[family])
    assert site("h2").from_uplink(PHYSICAL, sent).drop is None

    drop = (
        site("h2").from_uplink(PHYSICAL, changed(sent, **{f"ipv{address.version}_{end}": int(address)})).drop
    )

    assert drop is not None
    assert drop.table == table


@both_families
@pytest.mark.parametrize("fields", [{"nw_ttl": 1}, {"nw_ttl": 255}, {"ip_frag": 1}, {"ip_frag": 3}], ids=str)
def test_fragments_and_on_link_protocols_take_the_tunnel(family: int, fields: dict[str, int]) -> None:
    assert transport(way("red1", changed(datagram("red1", "red3", family), **fields))) == "vxlan"


def test_packets_with_another_address_of_an_endpoint_take_the_tunnel() -> None:
    one, other = mac_number(PORTS["red1"].mac), mac_number(PORTS["red2"].mac)
    for ends in (("fe80::ff:fe00:101", "fd00:1::12"), ("10.1.0.11", "198.51.100.1")):
        assert transport(way("red1", packets.udp(one, other, *ends, 53, size_bytes=100))) == "vxlan"


def _overlapping(prefix: str) -> DirectLink:
    return replace(link_of(2), ranges=(DirectRange(prefix),))


@pytest.mark.parametrize(
    "stored",
    [
        with_host("h1", encryption="wireguard (kernel)"),
        with_host("h2", encryption="wireguard (kernel)"),
        with_host("h2", other_vtep="100.64.0.2"),
        with_host("h2", direct=_overlapping("172.16.0.40/29")),
        with_host("h4", direct=_overlapping("172.16.0.64/26")),
        with_host("h4", vtep="172.16.0.70"),
        with_host("h2", direct=replace(link_of(2), ranges=link_of(2).ranges[1:])),
    ],
    ids=["encrypts", "far encrypts", "migrates", "overlap", "third overlaps", "holds a host", "IPv6 only"],
)
@pytest.mark.ci
def test_both_ways_take_the_tunnel_when_a_host_takes_no_part(stored: Stored) -> None:
    for source, target in permutations(("red1", "red2")):
        assert transport(way(source, datagram(source, target, 0), stored)) == "vxlan"


@both_families
@pytest.mark.ci
def test_a_network_may_ask_for_the_mtu_of_the_underlay(family: int) -> None:
    networks = {**NETWORKS, "red": replace(NETWORKS["red"], mtu_bytes=9000)}
    stored = stored_with(*THINGS, replace(HOSTS["h4"], direct=link_of(4)), *networks.values())

    def is_carried(size_bytes: int, stored: Stored, target: str = "red2") -> bool:
        return bool(way("red1", datagram("red1", target, family, size_bytes=size_bytes), stored).arrivals)

    assert (is_carried(1500, stored), is_carried(1501, stored)) == (True, False)
    assert (is_carried(1450, stored, "red4"), is_carried(1451, stored, "red4")) == (True, False)
    assert (is_carried(1450, CLUSTER), is_carried(1451, CLUSTER)) == (True, False)
    assert stored_with(*THINGS, *networks.values()).view("h1").mtu_bytes(networks["red"]) == 1450


@pytest.mark.parametrize(
    ("asked", "is_answered"),
    [
        *(("172.16.0.33", True), ("172.16.0.34", True), ("172.16.0.50", False), ("172.16.0.1", False)),
        *(("fd00:16::1:1", True), ("fd00:16::1:2", True), ("fd00:16::1:50", False), ("fd00:1::11", False)),
    ],
)
def test_a_host_answers_for_the_addresses_in_use_only(asked: str, is_answered: bool) -> None:
    asker = "fd00:16::fffe" if ":" in asked else "172.16.0.254"

    ends = site("h1").from_uplink(PHYSICAL, packets.request(GATEWAY_MAC, asker, asked)).arrivals

    macs = [end.packet.fields["eth_src"] for end in ends if isinstance(end, Answered)]
    assert macs == ([mac_number(link_of(1).mac)] if is_answered else [])


@pytest.mark.parametrize(("sender", "punts"), [("172.16.0.254", 1), ("172.16.0.9", 0)])
def test_the_agent_receives_the_answers_of_the_gateway_only(sender: str, punts: int) -> None:
    answer = changed(
        packets.request(GATEWAY_MAC, sender, "172.16.0.33"), arp_op=2, eth_dst=mac_number(link_of(1).mac)
    )

    ends = site("h1").from_uplink(PHYSICAL, answer).arrivals

    assert [end.userdata[0] for end in ends if isinstance(end, Punted)] == [Punt.DIRECT_GATEWAY] * punts


SINGLE = replace(
    link_of(3),
    ranges=(
        DirectRange("10.9.0.2/32", "10.9.0.1", nat="198.51.100.7"),
        DirectRange("fd00:17::3:1/128", "fd00:17::fffe"),
    ),
)
NUMBERED = with_host("h3", direct=SINGLE)
PUBLIC = "198.51.100.7", "fd00:17::3:1"


def with_connection(host: str, connection: DirectConnection) -> SimulatedHost:
    view = NUMBERED.view(host)
    view.apply([Change(DirectConnection, connection.id, connection)])
    return SimulatedHost(view)


@both_families
@pytest.mark.ci
def test_a_host_with_one_address_gets_tcp_and_udp_by_number_and_the_rest_by_tunnel(family: int) -> None:
    macs, ends = (
        (mac_number(PORTS[each].mac) for each in ("red1", "red3")),
        (PORTS[each].ips[family] for each in ("red1", "red3")),
    )
    addresses = (*macs, *ends)
    opening = packets.tcp(*addresses, 80)

    for packet in (opening, datagram("red1", "green3", family)):
        path = way("red1", packet, NUMBERED)
        assert (transport(path), path.legs[1].crossing and path.legs[1].crossing.vtep) == (
            "direct",
            PUBLIC[family],
        )
    for packet in (changed(opening, tcp_flags=TCP_ACK), packets.echo_request(*addresses)):
        assert transport(way("red1", packet, NUMBERED)) == "vxlan"


@both_families
@pytest.mark.parametrize(("client", "server"), [("red3", "red1"), ("blue3", "blue1"), ("red3", "green1")])
@pytest.mark.ci
def test_a_numbered_connection_arrives_as_it_would_by_tunnel(family: int, client: str, server: str) -> None:
    packet, version = datagram(client, server, family), (4, 6)[family]
    source = packet.fields["udp_src"]
    near = with_connection(
        "h3", DirectConnection("h1", 50001, ConnectionEnds(version, "udp", client, source, server, 53), 50001)
    )
    far = with_connection(
        "h1", DirectConnection("h3", 50001, ConnectionEnds(version, "udp", server, 53, client, source), 1234)
    )

    (sent,) = near.from_port(client, packet).ends
    assert isinstance(sent, Delivered)
    assert (sent.packet.fields["udp_src"], sent.packet.fields["udp_dst"]) == (50001, 50001)
    assert (address_of(sent.packet, "src"), address_of(sent.packet, "dst")) == (
        SINGLE.ranges[family].own,
        link_of(1).ranges[family].own,
    )
    translated = {f"ipv{version}_src": int(ip_address(PUBLIC[family])), "udp_src": 1234}
    arriving = changed(sent.packet, eth_dst=mac_number(link_of(1).mac), **translated)
    (delivered,) = far.from_uplink(PHYSICAL, arriving).ends
    assert isinstance(delivered, Delivered)
    assert (far.ports.get(delivered.ofport), (delivered.packet,)) == (
        server,
        way(client, packet, IN_TUNNELS).received,
    )

    (other_port,) = far.from_uplink(PHYSICAL, changed(arriving, udp_src=1235)).ends
    assert isinstance(other_port, Punted)
    assert far.from_uplink(PHYSICAL, changed(arriving, **{f"ipv{version}_src": 9})).drop
    for key, entry in far.compiler.flows.items():
        check(Flow(key, entry.instructions))


def test_a_number_does_not_join_two_tenants() -> None:
    far = with_connection(
        "h1", DirectConnection("h3", 50001, ConnectionEnds(4, "udp", "blue1", 53, "red3", 7), 7)
    )
    macs = mac_number(GATEWAY_MAC), mac_number(link_of(1).mac)

    drop = far.from_uplink(
        PHYSICAL, changed(packets.udp(*macs, PUBLIC[0], "172.16.0.33", 50001), udp_src=7)
    ).drop

    assert drop is not None
    assert drop.table == Table.DIRECT_JOINED


def test_two_hosts_behind_one_nat_use_tunnels() -> None:
    behind_nat = replace(HOSTS["h2"], direct=replace(SINGLE, ranges=SINGLE.ranges[:1]))
    stored = stored_with(*THINGS, NUMBERED.hosts["h3"], behind_nat)

    assert transport(way("red3", datagram("red3", "red1", 0), stored)) == "vxlan"


def test_flows_do_what_their_tables_declare() -> None:
    for key, entry in site("h1").compiler.flows.items():
        check(Flow(key, entry.instructions))


def test_a_host_without_ranges_has_the_flows_of_vxlan() -> None:
    assert site("h4").compiler.flows == SimulatedHost(IN_TUNNELS.view("h4")).compiler.flows
