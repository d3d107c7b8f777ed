"""Endpoints on a physical network: what Plait does not know there is on the wire, and not lost.

    RESOLVE   a question that no endpoint here answers: an endpoint's --> out; from the wire --> all endpoints
              an answer from the wire --> the endpoint that asked
    ENTER     from the wire, for none of the host's own addresses there --> L2
    L2        for no endpoint here --> out

Endpoints of other hosts are on the wire as well: no tunnel reaches them, and their own hosts answer for
them. Queries for multicast groups come in from the wire, and router advertisements where an `ipv6_mode` asks
for them. DHCP servers there are ignored where Plait answers itself.

External neighbours: the flows to them, and their ARP and ND announcements.

RESOLVE   by an uplink: answers, announcements --> the agent
UPLINK    the next hop's MAC is known --> out; unknown --> the agent asks (a miss, see switch.py)

Source: RFC 826; RFC 4861, section 7.2.

An address on a physical network that this host must not answer for (`agent/punts/address_conflicts.py`).

    RESOLVE   a request for it from the wire --> drop
    and while another machine has it:
              an endpoint's request for it --> out, to that machine
              a request from it --> drop, because receivers would learn our MAC

Source: RFC 5227, section 2.4; RFC 4862, section 5.4.5.
"""

from collections.abc import Iterator
from ipaddress import IPv4Address, IPv6Address

from plait.apps.assignment import DISCOVERY_BYTES
from plait.apps.external import hairpin_flow
from plait.apps.gateway_routes import routed_in_mac
from plait.apps.resolve import watch_sender
from plait.apps.tracking import ZONE_OF_TRANSLATED
from plait.flows.actions import to_agent
from plait.flows.address_numbers import ipv4_number, link_local_number, mac_number, prefix_match
from plait.flows.flow import Flow
from plait.flows.matches import (
    ADVERTISEMENT,
    ANY_SOLICITATION,
    ARP,
    FROM_DHCP_SERVER,
    ICMPV6,
    IGMP,
    IP_TYPES,
    MEMBERSHIP_REPORTS,
    MULTICAST,
    REPLY,
    REQUEST,
    ROUTER_ADVERTISEMENT,
    ROUTER_SOLICITATION,
    SOLICITATION,
    next_hop_is,
    request_for,
)
from plait.flows.pipeline import Table
from plait.flows.punt import Punt, punt
from plait.flows.registers import FROM_TUNNEL, NEEDS_REASSEMBLY, NETWORK, NEXT_HOP
from plait.flows.tables.admission import PortSecurityTable
from plait.flows.tables.dnat import EnterTable
from plait.flows.tables.local_replies import ResolveTable
from plait.flows.tables.snat import UplinkTable
from plait.flows.tables.switching import L2Table
from plait.model.addresses import mac_of
from plait.model.entities import Ipv6Mode, Network
from plait.model.view.lens import Lens
from plait.wire.internet import MLD_QUERY
from plait.wire.openflow.actions import WHOLE_PACKET, apply, ct, goto, output, set_field
from plait.wire.openflow.oxm import Value, decode_match, match

_TO_AGENT = to_agent(Punt.NEIGHBOUR)


def network_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """All of it that is the same for every endpoint; nothing while no endpoint of the network is here."""
    network = lens.network(id)
    uplink = None if network is None else lens.uplink(network)
    if network is None or uplink is None or not lens.takes_part(id):
        return
    yield from _out(lens, network, uplink)
    yield from _in(lens, network, uplink)


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """The path of replies to an endpoint here, and of packets of others here that leave their networks."""
    endpoint = lens.endpoint(id)
    network = None if endpoint is None else lens.network(endpoint.network)
    uplink = None if network is None else lens.uplink(network)
    if endpoint is None or endpoint.ofport is None or network is None or uplink is None:
        return
    mac = mac_number(endpoint.mac)
    answered = {**NETWORK.is_(network.vni), "in_port": uplink, "eth_dst": mac}
    for answer in (ARP, ADVERTISEMENT):
        yield ResolveTable.UPLINK_TO_ENDPOINT.flow(
            match(**answered, **answer), apply(output(endpoint.ofport))
        )
    for address in endpoint.ips:
        if ":" not in address and not endpoint.is_bare_metal:
            yield watch_sender(network.vni, ipv4_number(address), in_port=uplink)
    if lens.gateways_to(network.id):
        for address in endpoint.ips:
            yield hairpin_flow(network, prefix_match(address, "dst"), mac_number(endpoint.mac_of(address)))
        # The answer of a published port may have come by a tunnel.
        for own in dict.fromkeys(map(endpoint.mac_of, endpoint.ips)):
            came_back = match(**NETWORK.is_(network.vni), eth_dst=mac_number(own))
            yield EnterTable.PHYSICAL_ENDPOINT.flow(came_back, goto(Table.L2))


def interface_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """A router on a physical network: it is on every host, so nothing leaves with its own MAC, which switches
    there would see in many places; nor does it answer questions from the wire."""
    interface = lens.interface(id)
    network = None if interface is None else lens.network(interface.network)
    uplink = None if network is None else lens.uplink(network)
    if interface is None or network is None or uplink is None:
        return
    of_network = NETWORK.is_(network.vni)
    routed = match(**of_network, eth_src=mac_number(interface.mac))
    own = mac_number(mac_of(f"{lens.here_is()}/{network.id}"))
    yield L2Table.ROUTED_TO_UPLINK.flow(routed, apply(set_field("eth_src", own), output(uplink)))
    routed_in = match(**of_network, eth_src=routed_in_mac(lens.here_is(), network))
    yield L2Table.ROUTED_TO_UPLINK.flow(routed_in, apply(output(uplink)))
    link_local = str(IPv6Address(link_local_number(mac_number(interface.mac))))
    for address in (interface.address, link_local) if interface.version == 6 else (interface.address,):
        yield ResolveTable.UPLINK_FOR_ROUTER.flow(
            match(**of_network, in_port=uplink, **request_for(address)), b""
        )


def to_all(lens: Lens, network: Network) -> bytes:
    """Return the actions that show a packet from the wire to every endpoint of the network here."""
    return b"".join(map(output, lens.ofports_on(network.id)))


def _out(lens: Lens, network: Network, uplink: int) -> Iterator[Flow]:
    of_network, out = NETWORK.is_(network.vni), output(uplink)
    for question in (ARP, ANY_SOLICITATION):
        yield ResolveTable.PHYSICAL_UNANSWERED.flow(match(**of_network, **question), apply(out))
    solicitation = match(**of_network, **ROUTER_SOLICITATION)
    advertised = {each.id for each in lens.subnets(network.id) if each.ipv6_mode is not Ipv6Mode.OFF}
    has_router = any(
        each.version == 6 and each.subnet in advertised for each in lens.interfaces_on(network.id)
    )
    asked = punt(Punt.ROUTER_SOLICITATION, DISCOVERY_BYTES) if has_router else b""
    yield ResolveTable.PHYSICAL_ROUTER_SOLICITATION.flow(solicitation, apply(asked, out))
    for report in MEMBERSHIP_REPORTS:
        noted = apply(punt(Punt.MEMBERSHIP, WHOLE_PACKET), out)
        yield ResolveTable.PHYSICAL_MEMBERSHIP_REPORT.flow(match(**of_network, **report), noted)
    yield L2Table.TO_UPLINK.flow(match(**of_network), apply(out))
    for eth_type in IP_TYPES:
        # As before a tunnel: fragments that no filter could judge wait for the others (`tracking.py`).
        hold = apply(NEEDS_REASSEMBLY.set(0), ct(zone=ZONE_OF_TRANSLATED, table=Table.L2))
        unjudged = match(**of_network, **NEEDS_REASSEMBLY.is_(1), eth_type=eth_type)
        yield L2Table.REASSEMBLE_FOR_UPLINK.flow(unjudged, hold)


def _in(lens: Lens, network: Network, uplink: int) -> Iterator[Flow]:
    of_network, to_endpoints = NETWORK.is_(network.vni), apply(to_all(lens, network))
    from_wire: dict[str, Value] = {"in_port": uplink}
    own = match(**of_network, **FROM_TUNNEL.is_(0))
    yield EnterTable.PHYSICAL_NETWORK.flow(own, goto(Table.L2))
    for question in (ARP, ANY_SOLICITATION):
        yield ResolveTable.UPLINK_UNANSWERED.flow(match(**of_network, **from_wire, **question), to_endpoints)
    heard = apply(punt(Punt.NEIGHBOUR, WHOLE_PACKET), to_all(lens, network))
    for answer in (REPLY, ADVERTISEMENT):
        yield ResolveTable.UPLINK_TO_ALL.flow(match(**of_network, **from_wire, **MULTICAST, **answer), heard)
    for query in (IGMP, {**ICMPV6, "icmpv6_type": MLD_QUERY}):
        yield PortSecurityTable.UPLINK_QUERY.flow(match(**from_wire, **query), to_endpoints)
    subnets = lens.subnets(network.id)
    advertised = match(**from_wire, **ROUTER_ADVERTISEMENT)
    is_asked_for = any(each.version == 6 and each.ipv6_mode is not Ipv6Mode.OFF for each in subnets)
    yield PortSecurityTable.UPLINK_ROUTER_ADVERTISEMENT.flow(
        advertised, to_endpoints if is_asked_for else b""
    )
    if any(each.version == 4 and each.dhcp for each in subnets):
        yield PortSecurityTable.UPLINK_DHCP_REPLY.flow(match(**from_wire, **FROM_DHCP_SERVER), b"")
    else:
        # Many servers answer to all, because the client has no address yet.
        offered = match(**from_wire, **MULTICAST, **FROM_DHCP_SERVER)
        yield PortSecurityTable.UPLINK_DHCP_REPLY.flow(offered, to_endpoints)


def announcement_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """An external network that this host has an uplink to: neighbours' announcements go to the agent."""
    network = lens.network(id)
    if network is None or (uplink := lens.uplink(network)) is None:
        return
    from_outside = {**NETWORK.is_(network.vni), "in_port": uplink}
    yield ResolveTable.UPLINK_REPLY.flow(match(**from_outside, **REPLY), _TO_AGENT)
    # RFC 4861, 7.1.2: one with another hop limit came from off the link and MUST be ignored.
    yield ResolveTable.UPLINK_REPLY.flow(match(**from_outside, **ADVERTISEMENT, nw_ttl=255), _TO_AGENT)


def neighbour_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """A neighbour whose MAC is known: packets go there, and it may announce another one."""
    known = lens.neighbour(id)
    network = lens.network(known.network) if known is not None else None
    if known is None or network is None or (uplink := lens.uplink(network)) is None:
        return
    if ":" not in known.address:
        number = ipv4_number(known.address)
        asks_for_itself = {**REQUEST, "arp_spa": number, "arp_tpa": number}
        from_outside = {**NETWORK.is_(network.vni), "in_port": uplink}
        announced = apply(punt(Punt.NEIGHBOUR, WHOLE_PACKET), to_all(lens, network))
        yield ResolveTable.UPLINK_GRATUITOUS_ARP.flow(match(**from_outside, **asks_for_itself), announced)
    out = apply(set_field("eth_dst", mac_number(known.mac)), output(uplink))
    yield UplinkTable.NEIGHBOUR.flow(match(**NETWORK.is_(network.vni), **next_hop_is(known.address)), out)


def neighbour_of(match: bytes) -> tuple[int, str] | None:
    """VNI and address of the neighbour that a flow of UPLINK sends to; None if there is none."""
    found = decode_match(match)
    vni, hop = found.get(NETWORK.field), found.get(NEXT_HOP.field)
    parts = [found.get(part, 0) for part in ("reg12", "reg13", "reg14", "reg15")]
    numbers = [part for part in parts if isinstance(part, int)]
    if not isinstance(vni, int) or len(numbers) != len(parts):
        return None
    if isinstance(hop, int):
        return vni, str(IPv4Address(hop))
    if not any(numbers):
        return None
    return vni, str(IPv6Address(b"".join(part.to_bytes(4, "big") for part in numbers)))


def withheld_address_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """One withheld address. Its flows precede those that answer for it."""
    withheld = lens.withheld(id)
    network = None if withheld is None else lens.network(withheld.network)
    if withheld is None or network is None or (uplink := lens.uplink(network)) is None:
        return
    of_network = NETWORK.is_(network.vni)
    asked = request_for(withheld.address)
    is_v6 = ":" in withheld.address
    sent = SOLICITATION | {"ipv6_src": asked["nd_target"]} if is_v6 else ARP | {"arp_spa": asked["arp_tpa"]}
    yield ResolveTable.WITHHELD_FROM_UPLINK.flow(match(**of_network, **asked, in_port=uplink), b"")
    if withheld.holder is None:
        return
    yield ResolveTable.WITHHELD_ANNOUNCEMENT.flow(match(**of_network, **(asked | sent)), b"")
    yield ResolveTable.WITHHELD_REQUEST.flow(match(**of_network, **asked), apply(output(uplink)))
    yield ResolveTable.FROM_WITHHELD.flow(match(**of_network, **sent), b"")
