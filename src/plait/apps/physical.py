"""Physical (provider) networks: frames for unknown destinations leave by the uplink instead of being dropped.

The uplink is the switch's port to the LAN or VLAN, like OVN's localnet port. The flows, by table:

    RESOLVE   unanswered ARP or ND: from a local endpoint --> the uplink; from the uplink --> all local ports
              a reply from the uplink --> the local endpoint that sent the request
    ENTER     from the uplink, for none of this host's external addresses (such as floating IPs) --> L2
    L2        for no local endpoint --> the uplink

Endpoints of other hosts are reached by the uplink, too: no tunnel leads to them, and their own hosts answer
ARP and ND for them. IGMP and MLD queries are admitted from the uplink, and so are router advertisements if a
subnet has an IPv6 mode. Replies of external DHCP servers are dropped if Plait serves DHCP in the network.

The agent learns the MACs of external next hops, such as upstream routers, from ARP and ND.

    RESOLVE   replies and announcements from an uplink --> the agent
    UPLINK    the next hop's MAC is known --> the uplink; unknown --> the agent resolves it (`switch.py`)

Source: RFC 826; RFC 4861, section 7.2.

A withheld address is an external address that this host must not answer for, because another machine has it
or may have it (`agent/punts/address_conflicts.py`).

    RESOLVE   a request for the address from the uplink --> drop
    and while another machine has the address:
              a local endpoint's request for the address --> the uplink, so that the other machine replies
              an unanswered request with the address as its source --> drop, because its receivers
              would learn a local MAC

Source: RFC 5227, section 2.4; RFC 4862, section 5.4.5.
"""

from collections.abc import Iterator
from ipaddress import IPv4Address, IPv6Address

from plait.apps.assignment import DISCOVERY_BYTES
from plait.apps.external import hairpin_flow
from plait.apps.gateway_routes import routed_ingress_mac
from plait.apps.resolve import address_conflict_flow
from plait.apps.tracking import ZONE_OF_NAT
from plait.flows.actions import to_agent
from plait.flows.address_numbers import ipv4_number, link_local_address, mac_number, prefix_match
from plait.flows.flow import Flow
from plait.flows.matches import (
    ADVERTISEMENT,
    ANY_SOLICITATION,
    ARP,
    ARP_REPLY,
    ARP_REQUEST,
    FROM_DHCP_SERVER,
    ICMPV6,
    IGMP,
    IP_TYPES,
    MEMBERSHIP_REPORTS,
    MULTICAST,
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
from plait.model.entities import Ipv6Mode, Network
from plait.model.networks.addresses import mac_of
from plait.model.view.lens import Lens
from plait.wire.internet import MLD_QUERY
from plait.wire.openflow.actions import WHOLE_PACKET, apply, ct, goto, output, set_field
from plait.wire.openflow.oxm import Value, decode_match, match

_TO_AGENT = to_agent(Punt.NEIGHBOUR)


def network_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that bridge the physical network `id` between its uplink and the local ports.

    Frames for no local port leave by the uplink. IP from the uplink is switched by its destination MAC, and
    the ARP and ND requests from the uplink that this host can't answer go to all local ports. There are no
    flows unless this host has both the uplink and a local port in the network.
    """
    network = lens.network(id)
    uplink = None if network is None else lens.uplink(network)
    if network is None or uplink is None or not lens.takes_part(id):
        return
    yield from _to_uplink_flows(lens, network, uplink)
    yield from _from_uplink_flows(lens, network, uplink)


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows by which a local endpoint on a physical network receives ARP, ND and routed packets.

    ARP and neighbour advertisements from the uplink to the endpoint's MAC go to its port. An ARP request from
    the uplink whose sender claims one of the endpoint's IPv4 addresses goes to the agent, as a conflict.

    If routers have their external gateway on this network, their packets for the endpoint are delivered
    inside the host, because the physical switch would not send them back by the same uplink.
    """
    endpoint = lens.endpoint(id)
    network = None if endpoint is None else lens.network(endpoint.network)
    uplink = None if network is None else lens.uplink(network)
    if endpoint is None or endpoint.ofport is None or network is None or uplink is None:
        return
    mac = mac_number(endpoint.mac)
    from_uplink = {**NETWORK.is_(network.vni), "in_port": uplink, "eth_dst": mac}
    for reply in (ARP, ADVERTISEMENT):
        yield ResolveTable.UPLINK_TO_ENDPOINT.flow(
            match(**from_uplink, **reply), apply(output(endpoint.ofport))
        )
    for address in endpoint.ips:
        if ":" not in address and not endpoint.is_bare_metal:
            yield address_conflict_flow(network.vni, ipv4_number(address), in_port=uplink)
    if lens.gateways_to(network.id):
        for address in endpoint.ips:
            yield hairpin_flow(network, prefix_match(address, "dst"), mac_number(endpoint.mac_of(address)))


def interface_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that hide the router interface `id` from its network, if that is a physical one.

    The router exists on every host, so physical switches would see its MAC in many places. Frames from that
    MAC for no local port therefore leave by the uplink with a source MAC that only this host uses. Frames
    from `routed_ingress_mac` leave unchanged, because that MAC is unique already. ARP and ND requests from
    the uplink for the interface's address, or its IPv6 link-local address, are dropped.
    """
    interface = lens.interface(id)
    network = None if interface is None else lens.network(interface.network)
    uplink = None if network is None else lens.uplink(network)
    if interface is None or network is None or uplink is None:
        return
    in_network = NETWORK.is_(network.vni)
    routed = match(**in_network, eth_src=mac_number(interface.mac))
    host_mac = mac_number(mac_of(f"{lens.here_is()}/{network.id}"))
    yield L2Table.ROUTED_TO_UPLINK.flow(routed, apply(set_field("eth_src", host_mac), output(uplink)))
    routed_in = match(**in_network, eth_src=routed_ingress_mac(lens.here_is(), network))
    yield L2Table.ROUTED_TO_UPLINK.flow(routed_in, apply(output(uplink)))
    link_local = link_local_address(interface.mac)
    for address in (interface.address, link_local) if interface.version == 6 else (interface.address,):
        yield ResolveTable.UPLINK_FOR_ROUTER.flow(
            match(**in_network, in_port=uplink, **request_for(address)), b""
        )


def local_port_outputs(lens: Lens, network: Network) -> bytes:
    """Return the actions that copy a packet from the uplink to every local port of the network."""
    return b"".join(map(output, lens.ofports_on(network.id)))


def _to_uplink_flows(lens: Lens, network: Network, uplink: int) -> Iterator[Flow]:
    """Yield the flows that send a physical network's frames to the uplink unless they are for a local port.

    ARP and ND requests that this host can't answer, router solicitations, and IGMP and MLD reports leave by
    the uplink, too. The agent gets a copy of the reports, and of the solicitations if a Plait router sends
    router advertisements in the network.
    """
    in_network, to_uplink = NETWORK.is_(network.vni), output(uplink)
    for request in (ARP, ANY_SOLICITATION):
        yield ResolveTable.PHYSICAL_UNANSWERED.flow(match(**in_network, **request), apply(to_uplink))
    solicitation = match(**in_network, **ROUTER_SOLICITATION)
    advertised_subnets = {
        subnet.id for subnet in lens.subnets(network.id) if subnet.ipv6_mode is not Ipv6Mode.OFF
    }
    has_router = any(
        interface.version == 6 and interface.subnet in advertised_subnets
        for interface in lens.interfaces_on(network.id)
    )
    agent_copy = punt(Punt.ROUTER_SOLICITATION, DISCOVERY_BYTES) if has_router else b""
    yield ResolveTable.PHYSICAL_ROUTER_SOLICITATION.flow(solicitation, apply(agent_copy, to_uplink))
    for report in MEMBERSHIP_REPORTS:
        report_instructions = apply(punt(Punt.MEMBERSHIP, WHOLE_PACKET), to_uplink)
        yield ResolveTable.PHYSICAL_MEMBERSHIP_REPORT.flow(match(**in_network, **report), report_instructions)
    yield L2Table.TO_UPLINK.flow(match(**in_network), apply(to_uplink))
    for eth_type in IP_TYPES:
        # As before a tunnel, fragments that no rule could evaluate wait in conntrack for their whole
        # datagram (`tracking.py`).
        reassemble = apply(NEEDS_REASSEMBLY.set(0), ct(zone=ZONE_OF_NAT, table=Table.L2))
        fragment = match(**in_network, **NEEDS_REASSEMBLY.is_(1), eth_type=eth_type)
        yield L2Table.REASSEMBLE_FOR_UPLINK.flow(fragment, reassemble)


def _from_uplink_flows(lens: Lens, network: Network, uplink: int) -> Iterator[Flow]:
    """Yield the flows that admit a physical network's frames from the uplink to its local ports.

    IP packets are switched by their MAC, unless they are for this host's external addresses. All
    local ports get the ARP and ND requests that this host can't answer, broadcast ARP and ND replies, and
    IGMP and MLD queries. They also get router advertisements if a subnet has an IPv6 mode (SLAAC or
    DHCPv6), and broadcast DHCP replies unless Plait serves DHCP in the network.
    """
    in_network, to_endpoints = NETWORK.is_(network.vni), apply(local_port_outputs(lens, network))
    from_uplink: dict[str, Value] = {"in_port": uplink}
    not_tunnelled = match(**in_network, **FROM_TUNNEL.is_(0))
    yield EnterTable.PHYSICAL_NETWORK.flow(not_tunnelled, goto(Table.L2))
    for request in (ARP, ANY_SOLICITATION):
        yield ResolveTable.UPLINK_UNANSWERED.flow(match(**in_network, **from_uplink, **request), to_endpoints)
    to_agent_and_endpoints = apply(punt(Punt.NEIGHBOUR, WHOLE_PACKET), local_port_outputs(lens, network))
    for reply in (ARP_REPLY, ADVERTISEMENT):
        yield ResolveTable.UPLINK_TO_ALL.flow(
            match(**in_network, **from_uplink, **MULTICAST, **reply), to_agent_and_endpoints
        )
    for query in (IGMP, {**ICMPV6, "icmpv6_type": MLD_QUERY}):
        yield PortSecurityTable.UPLINK_QUERY.flow(match(**from_uplink, **query), to_endpoints)
    subnets = lens.subnets(network.id)
    advertisement = match(**from_uplink, **ROUTER_ADVERTISEMENT)
    has_ipv6_mode = any(subnet.version == 6 and subnet.ipv6_mode is not Ipv6Mode.OFF for subnet in subnets)
    yield PortSecurityTable.UPLINK_ROUTER_ADVERTISEMENT.flow(
        advertisement, to_endpoints if has_ipv6_mode else b""
    )
    if any(subnet.version == 4 and subnet.dhcp for subnet in subnets):
        yield PortSecurityTable.UPLINK_DHCP_REPLY.flow(match(**from_uplink, **FROM_DHCP_SERVER), b"")
    else:
        # Many DHCP servers broadcast their replies, because the client has no address yet.
        broadcast_reply = match(**from_uplink, **MULTICAST, **FROM_DHCP_SERVER)
        yield PortSecurityTable.UPLINK_DHCP_REPLY.flow(broadcast_reply, to_endpoints)


def announcement_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that send ARP replies and neighbour advertisements from an uplink to the agent.

    The agent learns the MACs of the external network's next hops from them.
    """
    network = lens.network(id)
    if network is None or (uplink := lens.uplink(network)) is None:
        return
    from_uplink = {**NETWORK.is_(network.vni), "in_port": uplink}
    yield ResolveTable.UPLINK_REPLY.flow(match(**from_uplink, **ARP_REPLY), _TO_AGENT)
    # RFC 4861, 7.1.2: an advertisement with a hop limit below 255 came from off the link and MUST be ignored.
    yield ResolveTable.UPLINK_REPLY.flow(match(**from_uplink, **ADVERTISEMENT, nw_ttl=255), _TO_AGENT)


def neighbour_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows for an external next hop, such as an upstream router, whose MAC the agent has learned.

    `id` is "network/address". Packets that are routed to the next hop get its MAC as their destination, and
    leave by the uplink. For IPv4, gratuitous ARP requests from the uplink for the next hop's address go to
    the agent and to all local ports, because they may announce a new MAC.
    """
    neighbour = lens.neighbour(id)
    network = lens.network(neighbour.network) if neighbour is not None else None
    if neighbour is None or network is None or (uplink := lens.uplink(network)) is None:
        return
    if ":" not in neighbour.address:
        address = ipv4_number(neighbour.address)
        gratuitous_arp = {**ARP_REQUEST, "arp_spa": address, "arp_tpa": address}
        from_uplink = {**NETWORK.is_(network.vni), "in_port": uplink}
        to_agent_and_endpoints = apply(punt(Punt.NEIGHBOUR, WHOLE_PACKET), local_port_outputs(lens, network))
        yield ResolveTable.UPLINK_GRATUITOUS_ARP.flow(
            match(**from_uplink, **gratuitous_arp), to_agent_and_endpoints
        )
    to_neighbour = apply(set_field("eth_dst", mac_number(neighbour.mac)), output(uplink))
    yield UplinkTable.NEIGHBOUR.flow(
        match(**NETWORK.is_(network.vni), **next_hop_is(neighbour.address)), to_neighbour
    )


def neighbour_from_match(match: bytes) -> tuple[int, str] | None:
    """Return the network's VNI and the next hop's IP address that a flow in the table UPLINK matches.

    `match` is in OpenFlow's wire format (OXM). Return None unless it has one exact VNI and one exact next
    hop.
    """
    fields = decode_match(match)
    vni, next_hop = fields.get(NETWORK.field), fields.get(NEXT_HOP.field)
    parts = [fields.get(part, 0) for part in ("reg12", "reg13", "reg14", "reg15")]
    numbers = [part for part in parts if isinstance(part, int)]
    if not isinstance(vni, int) or len(numbers) != len(parts):
        return None
    if isinstance(next_hop, int):
        return vni, str(IPv4Address(next_hop))
    if not any(numbers):
        return None
    return vni, str(IPv6Address(b"".join(part.to_bytes(4, "big") for part in numbers)))


def withheld_address_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that stop this host from answering ARP or ND for a withheld address.

    `id` is "network/address". Requests for the address from the uplink are dropped.

    Once the agent has the MAC of another machine that uses the address, local endpoints' requests for it
    leave by the uplink, so that this machine replies. Announcements of the address, and unanswered requests
    with it as their source, are then dropped, because their receivers would learn a local MAC.
    """
    withheld = lens.withheld(id)
    network = None if withheld is None else lens.network(withheld.network)
    if withheld is None or network is None or (uplink := lens.uplink(network)) is None:
        return
    in_network = NETWORK.is_(network.vni)
    request = request_for(withheld.address)
    is_v6 = ":" in withheld.address
    from_address = (
        SOLICITATION | {"ipv6_src": request["nd_target"]} if is_v6 else ARP | {"arp_spa": request["arp_tpa"]}
    )
    yield ResolveTable.WITHHELD_FROM_UPLINK.flow(match(**in_network, **request, in_port=uplink), b"")
    if withheld.holder is None:
        return
    yield ResolveTable.WITHHELD_ANNOUNCEMENT.flow(match(**in_network, **(request | from_address)), b"")
    yield ResolveTable.WITHHELD_REQUEST.flow(match(**in_network, **request), apply(output(uplink)))
    yield ResolveTable.FROM_WITHHELD.flow(match(**in_network, **from_address), b"")
