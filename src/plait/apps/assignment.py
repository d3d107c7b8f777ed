"""DHCP requests and router solicitations go to the agent of the sender's host. So do the announcements by
which an endpoint takes over an address of its pairs.

The answers are in `services`. These packets go to the agent only, even if it does not answer.
"""

from collections.abc import Iterator

from plait.flows.actions import to_agent
from plait.flows.address_numbers import ALL_NODES, ipv4_number, ipv6_number, mac_number
from plait.flows.flow import Flow
from plait.flows.matches import (
    ADVERTISEMENT,
    ANY_SOLICITATION,
    ARP,
    ROUTER_SOLICITATION,
    TO_DHCP_SERVER,
    Fields,
)
from plait.flows.punt import Punt, punt
from plait.flows.registers import NETWORK
from plait.flows.tables.local_replies import ResolveTable
from plait.model.entities import Ipv6Mode
from plait.model.view.lens import Lens
from plait.wire.dhcp import MAX_MESSAGE_BYTES
from plait.wire.internet import ARP_REPLY, ETH_IPV6, ETHERNET_HEADER_BYTES, PROTO_UDP
from plait.wire.openflow.actions import apply, output
from plait.wire.openflow.oxm import match

ALL_DHCP_SERVERS = 0xFF02 << 112 | 0x10002
"""ff02::1:2 (RFC 8415, section 7.1)."""

DATAGRAM_BYTES = ETHERNET_HEADER_BYTES + 60 + 8 + MAX_MESSAGE_BYTES
"""The longest question with the longest headers: longer ones are refused, so no more is handed over."""
DISCOVERY_BYTES = 256
"""The same of router solicitations and announcements."""

DHCPV6: Fields = {
    "eth_type": ETH_IPV6,
    "ip_proto": PROTO_UDP,
    "udp_src": 546,
    "udp_dst": 547,
    "ipv6_dst": ALL_DHCP_SERVERS,
}


def network_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Send the requests to the agent that the network's subnets need answered."""
    network = lens.network(id)
    if network is None:
        return
    subnets = lens.subnets(id)
    modes = {subnet.ipv6_mode for subnet in subnets if subnet.version == 6}
    here = NETWORK.is_(network.vni)
    if any(subnet.dhcp for subnet in subnets if subnet.version == 4):
        yield ResolveTable.DHCP.flow(match(**here, **TO_DHCP_SERVER), to_agent(Punt.DHCP, DATAGRAM_BYTES))
    if modes & {Ipv6Mode.STATEFUL, Ipv6Mode.STATELESS}:
        yield ResolveTable.DHCP.flow(match(**here, **DHCPV6), to_agent(Punt.DHCPV6, DATAGRAM_BYTES))
    # On a physical network the routers there are asked, too (`physical.py`).
    if modes - {Ipv6Mode.OFF} and network.physical is None:
        asked = to_agent(Punt.ROUTER_SOLICITATION, DISCOVERY_BYTES)
        yield ResolveTable.ROUTER_SOLICITATION.flow(match(**here, **ROUTER_SOLICITATION), asked)


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Send an endpoint's announcements of the single addresses of its pairs to the agent."""
    endpoint = lens.endpoint(id)
    if endpoint is None or endpoint.ofport is None:
        return
    network = lens.network(endpoint.network)
    uplink = None if network is None else lens.uplink(network)
    # On a physical network others have to know it, too.
    on = b"" if uplink is None or endpoint.is_bare_metal else output(uplink)
    claim = apply(punt(Punt.CLAIM, DISCOVERY_BYTES), on)
    for prefix, mac in endpoint.pairs:
        address, _, bits = prefix.partition("/")
        sender = {"in_port": endpoint.ofport, "eth_src": mac_number(mac)}
        if bits == "32":
            number = ipv4_number(address)
            arp = {**sender, **ARP, "arp_spa": number}
            # RFC 5227, section 2.3: an announcement asks for the address that it comes from.
            yield ResolveTable.PAIR_ANNOUNCEMENT.flow(match(**arp, arp_tpa=number), claim)
            # Section 2.1.1: a probe comes from no address, and that is answered.
            yield ResolveTable.PAIR_ANNOUNCEMENT.flow(match(**arp, arp_op=ARP_REPLY, arp_tpa=0), claim)
        elif bits == "128":
            number = ipv6_number(address)
            advertised = {**ADVERTISEMENT, "nd_target": number}
            yield ResolveTable.PAIR_ANNOUNCEMENT.flow(
                match(**sender, **advertised, ipv6_dst=ALL_NODES), claim
            )
            # Drop the probe: if the present owner answered it, the endpoint would not take over the address.
            probed = {**ANY_SOLICITATION, "nd_target": number}
            yield ResolveTable.PAIR_DAD.flow(match(**sender, **probed, ipv6_src=0), b"")
