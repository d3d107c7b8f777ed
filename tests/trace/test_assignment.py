"""Requests for addresses go to the agent only, and so do announcements of allowed addresses."""

import msgspec
import pytest
from tests.trace.declared import check
from tests.trace.scenes.scene import TUNNELS, A, B, C, R, SceneEndpoint, switch, world

from plait.compile import compile_all
from plait.flows import packet as packets
from plait.flows.address_numbers import ALL_NODES_MAC, ipv6_number, mac_number
from plait.flows.flow import Flow
from plait.flows.packet import BROADCAST_MAC, PROTO_UDP, Packet
from plait.flows.pipeline import Table
from plait.flows.punt import Punt
from plait.flows.trace import Answered, Delivered, Dropped, Punted, Sent, Switch, Trace
from plait.model.entities import AddressPair, Endpoint, FixedAddress, Ipv6Mode, Port, Subnet, Transport
from plait.model.view.announced import endpoint_of
from plait.model.view.numbering import renumber
from plait.model.view.records import Attachment, Change, Claim, LearnedAddresses
from plait.wire.internet import PROTO_ICMPV6

VIP, VIP6 = "10.0.0.200", "fd00::200"
MADE, OF_LINK = "fd00::9a1:7:52ef:1", "fe80::51b2:9c7:1:2"
ALL_SERVERS_MAC, ALL_ROUTERS_MAC = 0x333300010002, 0x333300000002
SUBNETS = (
    Subnet(id="red4", name="red4", network="red", prefix="10.0.0.0/24"),
    Subnet(id="red6", name="red6", network="red", prefix="fd00::/64", ipv6_mode=Ipv6Mode.STATELESS),
    Subnet(id="blue4", name="blue4", network="blue", prefix="10.0.0.0/24", dhcp=False),
    Subnet(id="blue6", name="blue6", network="blue", prefix="fd00::/64", ipv6_mode=Ipv6Mode.OFF),
)
"""Red has all options for endpoints, blue none."""


def paired(endpoint: SceneEndpoint, *pairs: str) -> Change:
    port = Port(
        id=endpoint.name,
        name=endpoint.name,
        network=endpoint.network,
        mac=endpoint.mac,
        addresses=(FixedAddress("v4", endpoint.ip), FixedAddress("v6", endpoint.ip6)),
        host="h1",
        address_pairs=tuple(AddressPair(pair) for pair in pairs),
    )
    return Change(Port, endpoint.name, port)


def switch_with(*changes: Change) -> Switch:
    """The switch of the scene, with its subnets and these changes."""
    view = world()
    more = [*(Change(Subnet, subnet.id, subnet) for subnet in SUBNETS), *changes]
    view.apply(renumber(view, view.apply(more)))
    compiler = compile_all(view)
    for key, entry in compiler.flows.items():
        check(Flow(key, entry.instructions))
    return switch(compiler)


def send(simulated: Switch, endpoint: SceneEndpoint, packet: Packet) -> Trace:
    assert endpoint.ofport is not None
    return simulated.trace(packet, endpoint.ofport)


def reason(simulated: Switch, endpoint: SceneEndpoint, packet: Packet) -> Punt | None:
    """Why the agent is handed the packet; None if it is not. Nobody else gets it either way."""
    trace = send(simulated, endpoint, packet)
    reasons = [Punt(end.userdata[0]) for end in trace.ends if isinstance(end, Punted)]
    assert len(trace.arrivals) == len(reasons) <= 1
    return reasons[0] if reasons else None


def dhcp(endpoint: SceneEndpoint, source: str = "0.0.0.0", mac: str | None = None) -> Packet:
    return packets.ip(
        mac_number(mac or endpoint.mac),
        BROADCAST_MAC,
        source,
        "255.255.255.255",
        proto=PROTO_UDP,
        fields={"udp_src": 68, "udp_dst": 67},
    )


def dhcpv6(endpoint: SceneEndpoint, source: str | None = None) -> Packet:
    return packets.ip(
        mac_number(endpoint.mac),
        ALL_SERVERS_MAC,
        source or endpoint.link_local,
        "ff02::1:2",
        proto=PROTO_UDP,
        fields={"udp_src": 546, "udp_dst": 547},
    )


def solicitation(endpoint: SceneEndpoint, source: str = "::") -> Packet:
    return packets.ip(
        mac_number(endpoint.mac),
        ALL_ROUTERS_MAC,
        source,
        "ff02::2",
        proto=PROTO_ICMPV6,
        fields={"icmpv6_type": 133, "nw_ttl": 255},
    )


@pytest.mark.parametrize(
    ("packet", "expected"),
    [
        (dhcp(A), Punt.DHCP),
        (dhcp(A, source=A.ip), Punt.DHCP),
        (dhcp(A, source="10.0.0.99"), Punt.DHCP),
        (dhcpv6(A), Punt.DHCPV6),
        (solicitation(A), Punt.ROUTER_SOLICITATION),
        (solicitation(A, A.link_local), Punt.ROUTER_SOLICITATION),
        (dhcpv6(A, OF_LINK), Punt.DHCPV6),
        (solicitation(A, OF_LINK), Punt.ROUTER_SOLICITATION),
        (dhcp(A, mac=B.mac), None),
        (solicitation(A, MADE), None),
    ],
    ids=[
        "DHCP without an address",
        "DHCP with the own address",
        "DHCP with an address of before",
        "DHCPv6",
        "router solicitation without an address",
        "router solicitation",
        "DHCPv6 from a link-local address that does not follow from the MAC",
        "router solicitation from such a one",
        "another's MAC",
        "an address that it does not have",
    ],
)
def test_a_question_goes_to_the_agent(packet: Packet, expected: Punt | None) -> None:
    assert reason(switch_with(), A, packet) == expected


@pytest.mark.parametrize("packet", [dhcp(C), dhcpv6(C), solicitation(C)], ids=["DHCP", "DHCPv6", "RS"])
def test_questions_for_addresses_do_not_reach_the_agent_in_a_network_without_dhcp(packet: Packet) -> None:
    assert reason(switch_with(), C, packet) is None


def arp(endpoint: SceneEndpoint, sender: str, asked: str) -> Packet:
    return packets.arp_request(endpoint.mac, sender, asked)


def advertised(endpoint: SceneEndpoint, address: str) -> Packet:
    return packets.ip(
        mac_number(endpoint.mac),
        ALL_NODES_MAC,
        address,
        "ff02::1",
        proto=PROTO_ICMPV6,
        fields={"icmpv6_type": 136, "nd_target": ipv6_number(address), "nw_ttl": 255},
    )


PAIRS = (f"{VIP}/32", f"{VIP6}/128")


@pytest.mark.parametrize(
    "packet",
    [arp(A, VIP, VIP), advertised(A, VIP6)],
    ids=["gratuitous ARP", "unsolicited advertisement"],
)
def test_an_announcement_of_an_allowed_address_reaches_the_agent(packet: Packet) -> None:
    assert reason(switch_with(paired(A, *PAIRS)), A, packet) is Punt.CLAIM
    assert reason(switch_with(paired(B, *PAIRS)), A, packet) is None
    assert reason(switch_with(paired(A, "10.0.0.128/25", "fd00::/120")), A, packet) is not Punt.CLAIM


def test_a_prefix_of_addresses_may_be_sent_from_and_no_more() -> None:
    simulated = switch_with(paired(A, "10.0.0.128/25"))
    ends = mac_number(A.mac), mac_number(B.mac)
    inside, outside = (packets.udp(*ends, source, B.ip, 2000) for source in ("10.0.0.130", "10.0.0.127"))
    assert send(simulated, A, inside).arrivals == (Delivered(B.ofport or 0, inside),)
    assert send(simulated, A, outside).arrivals == ()


def test_arp_finds_the_port_that_claimed_an_address() -> None:
    simulated = switch_with(paired(A, *PAIRS), Change(Claim, "a", Claim("a", (VIP, VIP6))))
    (answered,) = send(simulated, B, arp(B, B.ip, VIP)).arrivals
    assert isinstance(answered, Answered)
    assert answered.packet.fields["arp_sha"] == mac_number(A.mac)
    # Nobody tells its holder that it is another's.
    assert send(simulated, A, arp(A, "0.0.0.0", VIP)).arrivals == ()


def test_an_endpoint_with_an_address_that_it_made_sends_from_it_and_is_found_by_it() -> None:
    ends = mac_number(A.mac), mac_number(B.mac)
    packet = packets.udp(*ends, MADE, B.ip6, 2000)
    (dropped,) = send(switch_with(), A, packet).ends
    assert dropped == Dropped(Table.PORT_SECURITY, "not the port's own addresses", is_noted=True)
    simulated = switch_with(
        Change(LearnedAddresses, "a", LearnedAddresses("a", ((OF_LINK, A.mac), (MADE, A.mac))))
    )
    assert send(simulated, A, packet).arrivals == (Delivered(B.ofport or 0, packet),)
    for address in (OF_LINK, MADE):
        (answered,) = send(simulated, B, packets.neighbour_solicitation(B.mac, OF_LINK, address)).arrivals
        assert isinstance(answered, Answered)
        assert answered.packet.fields["nd_tll"] == mac_number(A.mac)


@pytest.mark.parametrize("where", ["here", "elsewhere"])
def test_a_machine_behind_an_endpoint_is_found_at_its_own_mac(where: str) -> None:
    inner = "02:11:22:33:44:55"
    port = paired(A).value
    assert isinstance(port, Port)
    port = msgspec.structs.replace(port, address_pairs=(AddressPair(f"{VIP}/32", inner),))
    changes = [Change(Port, "a", port), Change(Claim, "a", Claim("a", (VIP,)))]
    if where == "elsewhere":
        view = world()
        view.apply(changes)
        endpoint = endpoint_of(port, "h2", (), view.endpoint("a"))
        changes = [Change(Attachment, "a", None), Change(Port, "a", None), Change(Endpoint, "a", endpoint)]
    simulated = switch_with(*changes)
    (answered,) = send(simulated, B, arp(B, B.ip, VIP)).arrivals
    assert isinstance(answered, Answered)
    assert answered.packet.fields["arp_sha"] == mac_number(inner)
    packet = packets.udp(mac_number(B.mac), mac_number(inner), B.ip, VIP, 2000)
    (arrived,) = send(simulated, B, packet).arrivals
    assert isinstance(arrived, Delivered if where == "here" else Sent)
    assert arrived.packet == packet


def test_a_claim_that_no_pair_allows_any_more_means_nothing() -> None:
    simulated = switch_with(paired(A), Change(Claim, "a", Claim("a", (VIP,))))
    assert reason(simulated, B, arp(B, B.ip, VIP)) is Punt.UNANSWERED


def test_dhcp_out_of_a_tunnel_is_no_question() -> None:
    assert not switch_with().trace(dhcp(R), TUNNELS[Transport.VXLAN], tun_id=100).arrivals
