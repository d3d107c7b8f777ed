"""Address assignment: DHCP requests and router solicitations go to the agent of the sender's host.

So do the ARP and ND announcements by which an endpoint takes over an address of its address pairs.
The package `protocols` builds the replies. These flows pass the packets to no other port, even if the agent
does not reply, except that announcements on a physical network also leave by the uplink.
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
"""The multicast address of all DHCPv6 servers and relays, ff02::1:2 (RFC 8415, section 7.1)."""

DHCP_REQUEST_BYTES = ETHERNET_HEADER_BYTES + 60 + 8 + MAX_MESSAGE_BYTES
"""The most bytes of a DHCP request that the switch sends to the agent.
They hold the longest valid message with the longest headers. Longer requests are refused."""
DISCOVERY_BYTES = 256
"""The most bytes of a router solicitation, or an ARP or ND packet, that the switch sends to the agent."""

DHCPV6: Fields = {
    "eth_type": ETH_IPV6,
    "ip_proto": PROTO_UDP,
    "udp_src": 546,
    "udp_dst": 547,
    "ipv6_dst": ALL_DHCP_SERVERS,
}


def network_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that send a network's DHCP and DHCPv6 requests and router solicitations to the agent.

    DHCP gets a flow if an IPv4 subnet has `dhcp`, and DHCPv6 if a subnet's IPv6 mode is stateful or
    stateless. Router solicitations get one if a subnet has any IPv6 mode, except on a physical network, where
    `physical.py` has their flow.
    """
    network = lens.network(id)
    if network is None:
        return
    subnets = lens.subnets(id)
    modes = {subnet.ipv6_mode for subnet in subnets if subnet.version == 6}
    in_network = NETWORK.is_(network.vni)
    if any(subnet.dhcp for subnet in subnets if subnet.version == 4):
        yield ResolveTable.DHCP.flow(
            match(**in_network, **TO_DHCP_SERVER), to_agent(Punt.DHCP, DHCP_REQUEST_BYTES)
        )
    if modes & {Ipv6Mode.STATEFUL, Ipv6Mode.STATELESS}:
        yield ResolveTable.DHCP.flow(match(**in_network, **DHCPV6), to_agent(Punt.DHCPV6, DHCP_REQUEST_BYTES))
    # On a physical network, router solicitations also leave by the uplink: `physical.py` has that flow.
    if modes - {Ipv6Mode.OFF} and network.physical is None:
        solicitation_to_agent = to_agent(Punt.ROUTER_SOLICITATION, DISCOVERY_BYTES)
        yield ResolveTable.ROUTER_SOLICITATION.flow(
            match(**in_network, **ROUTER_SOLICITATION), solicitation_to_agent
        )


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that detect when a local endpoint takes over an address, as in a VRRP failover.

    Only its address pairs with a single address get flows. The endpoint's gratuitous ARP or unsolicited
    neighbour advertisement for that address goes to the agent, which moves the address to the endpoint. On a
    physical network the packet also leaves by the uplink, unless a bare-metal machine has sent it. The
    endpoint's IPv6 duplicate address detection for the address is dropped, so that the present owner can't
    object.
    """
    endpoint = lens.endpoint(id)
    if endpoint is None or endpoint.ofport is None:
        return
    network = lens.network(endpoint.network)
    uplink = None if network is None else lens.uplink(network)
    # On a physical network, the external neighbours need the announcement, too.
    to_uplink = b"" if uplink is None or endpoint.is_bare_metal else output(uplink)
    claim = apply(punt(Punt.CLAIM, DISCOVERY_BYTES), to_uplink)
    for prefix, mac in endpoint.pairs:
        address, _, prefix_length = prefix.partition("/")
        sender = {"in_port": endpoint.ofport, "eth_src": mac_number(mac)}
        if prefix_length == "32":
            number = ipv4_number(address)
            arp = {**sender, **ARP, "arp_spa": number}
            # RFC 5227, section 2.3: an announcement has the same sender and target address.
            yield ResolveTable.PAIR_ANNOUNCEMENT.flow(match(**arp, arp_tpa=number), claim)
            # Section 2.1.1: a probe comes from 0.0.0.0, so a reply to 0.0.0.0 defends the address.
            yield ResolveTable.PAIR_ANNOUNCEMENT.flow(match(**arp, arp_op=ARP_REPLY, arp_tpa=0), claim)
        elif prefix_length == "128":
            number = ipv6_number(address)
            advertisement = {**ADVERTISEMENT, "nd_target": number}
            yield ResolveTable.PAIR_ANNOUNCEMENT.flow(
                match(**sender, **advertisement, ipv6_dst=ALL_NODES), claim
            )
            # Drop the probe: if the present owner answered it, the endpoint would not take over the address.
            probe = {**ANY_SOLICITATION, "nd_target": number}
            yield ResolveTable.PAIR_DAD.flow(match(**sender, **probe, ipv6_src=0), b"")
