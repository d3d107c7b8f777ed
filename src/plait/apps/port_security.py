"""Port security: classify the frames of a local port into its network, and drop spoofed ones.

With port security an endpoint may send IPv4, ARP and IPv6 only from its own MAC and addresses, its link-local
address, and its address pairs. The requests that configure an address may have other source addresses: DHCP
any, DHCPv6 and MLD any link-local one, and ND solicitations any link-local one or `::`. All other packets are
dropped and counted by port. The agent gets their headers, and learns the addresses that the endpoint has
generated itself (docs/design/guests.md). An open port, which has no port security (a router, a bridge), may
send anything, and its ARP and ND requests are answered as for every port.

A VLAN subport, as in a Neutron trunk, is a pair of patch ports: the subport itself, and its peer, the trunk
end. Its frames are tagged on the parent port, and untagged in the pipeline.

    CLASSIFY    from the parent port, with the subport's tag --> untagged, into the subport's trunk end
                out of the trunk end --> tagged, to the parent port

Frames that enter the trunk end come out of the subport, and continue like those of any port
(`flows/trunk.py`).

Subports use patch ports because both alternatives need more flows. Rewriting `in_port` would need a second
output path for `output:in_port` and for the agent's own packets. A separate bridge for trunks would need a
second set of flows.
"""

import ipaddress
from collections.abc import Iterator

from plait.apps import qos
from plait.apps.assignment import DHCPV6, DISCOVERY_BYTES
from plait.apps.backend_choice import migration_mark
from plait.apps.hooks import FEATURE_PORT_TAPS
from plait.apps.tracking import filter_of
from plait.flows.address_numbers import (
    ALL_NODES,
    LINK_LOCAL,
    ipv4_number,
    ipv6_number,
    link_local_number,
    mac_number,
)
from plait.flows.flow import Flow
from plait.flows.matches import (
    ADVERTISEMENT,
    ANY_SOLICITATION,
    ARP,
    ICMPV6,
    IP_TYPES,
    ROUTER_SOLICITATION,
    TO_DHCP_SERVER,
)
from plait.flows.pipeline import Table
from plait.flows.priority import Priority
from plait.flows.punt import Punt, meter_of_asker, punt
from plait.flows.registers import NAT_ZONE, NETWORK
from plait.flows.tables.admission import ClassifyTable, PortSecurityTable
from plait.flows.trunk import TAGGED, trunk_end
from plait.flows.zones import nat_zone
from plait.model.networks.flooding import REQUESTS
from plait.model.networks.qos import TrafficDirection
from plait.model.view.lens import Lens
from plait.model.view.records import ResolvedEndpoint
from plait.wire.internet import ETH_ARP, ETH_IPV4, ETH_IPV6, ETHERNET_HEADER_BYTES, MLD_V2_REPORT
from plait.wire.openflow.actions import apply, goto, instructions, output, pop_vlan, push_vlan, set_field
from plait.wire.openflow.oxm import Value, match

_TO_SECURITY = goto(Table.PORT_SECURITY)
_TO_RESOLVE = goto(Table.RESOLVE)
_ANY_LINK_LOCAL = LINK_LOCAL, (1 << 64) - 1 << 64
_SOURCE_HEADER_BYTES = ETHERNET_HEADER_BYTES + 40
"""The leading bytes of a packet that the agent needs to learn its source MAC and source address."""


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that assign a local port's untagged frames to its network, and drop spoofed ones.

    The table CLASSIFY applies the port's egress rate limit, mirrors and DSCP, and loads its network, NAT zone
    and policy into registers. PORT_SECURITY admits packets from the port's own addresses and address pairs,
    and drops the rest. An open port may send from any source. There are no flows for a remote endpoint, or
    while one of the port's security groups is unknown.
    """
    endpoint = lens.endpoint(id)
    if endpoint is None or endpoint.ofport is None:
        return
    network, filter = lens.network(endpoint.network), filter_of(lens, endpoint)
    if network is None or filter is None:
        return
    ofport = endpoint.ofport
    # Only untagged frames are admitted, because a tenant's VLAN tag would not survive the tunnel's tables.
    untagged = {"in_port": ofport, "vlan_vid": 0}
    meter = qos.rate_limit(lens, endpoint, TrafficDirection.EGRESS)
    mirror_actions = b"".join(tap.on_send(lens, id) for tap in FEATURE_PORT_TAPS)
    actions = mirror_actions + NETWORK.set(network.vni) + NAT_ZONE.set(nat_zone(ofport)) + filter.marks
    actions += migration_mark(lens, id)
    yield ClassifyTable.ENDPOINT.flow(match(**untagged), instructions(meter, apply(actions), _TO_SECURITY))
    if (dscp := qos.dscp(lens, endpoint)) is not None:
        with_dscp = instructions(meter, apply(actions, set_field("ip_dscp", dscp)), _TO_SECURITY)
        for eth_type in IP_TYPES:
            yield ClassifyTable.ENDPOINT_WITH_DSCP.flow(match(**untagged, eth_type=eth_type), with_dscp)
    if not endpoint.security:
        yield PortSecurityTable.OPEN_PORT.flow(match(in_port=ofport), _TO_RESOLVE)
        yield from _open_port_learning_flows(endpoint, ofport)
        if REQUESTS in endpoint.multicast:
            learn = instructions(_punt_for_learning(ofport, DISCOVERY_BYTES), _TO_RESOLVE)
            yield PortSecurityTable.UNKNOWN_SENDER.flow(match(in_port=ofport, **ADVERTISEMENT), learn)
        return
    mac = mac_number(endpoint.mac)
    has_ipv4 = has_ipv6 = False
    for address in endpoint.ips:
        if ":" in address:
            has_ipv6 = True
            yield _admit(ofport, mac, eth_type=ETH_IPV6, ipv6_src=ipv6_number(address))
        else:
            has_ipv4 = True
            yield from _admit_v4(ofport, mac, ipv4_number(address))
    if has_ipv6:
        yield from _admit_link_local(ofport, mac)
    serves_dhcp = any(subnet.dhcp and subnet.version == 4 for subnet in lens.subnets(endpoint.network))
    if has_ipv4 and (serves_dhcp or network.physical is not None):
        # A DHCP client sends from 0.0.0.0 or from a former address, so any source address is admitted.
        # Where Plait serves DHCP, the request goes no further than the agent.
        yield _admit(ofport, mac, **TO_DHCP_SERVER)
    for prefix, pair_mac in endpoint.pairs:
        yield from _admit_pair(ofport, mac_number(pair_mac), prefix, is_physical=network.physical is not None)
        if pair_mac != endpoint.mac and prefix.partition("/")[0] not in endpoint.ips:
            yield from _pair_learning_flows(ofport, mac_number(pair_mac), prefix)
        if REQUESTS in endpoint.multicast:
            yield from _prefix_learning_flows(
                ofport, mac_number(pair_mac), prefix, is_physical=network.physical is not None
            )
    yield from _admit_v6_pairs(endpoint, ofport)
    yield spoofed_drop_flow(ofport)
    if not has_ipv6 and all(":" not in prefix for prefix, _ in endpoint.pairs):
        yield no_ipv6_drop_flow(ofport)


def spoofed_drop_flow(ofport: int) -> Flow:
    """Return the flow that drops and counts each packet from `ofport` that port security does not admit.

    The agent gets the packet's first bytes, which hold its source MAC and source address.
    """
    report = apply(punt(Punt.REFUSED, _SOURCE_HEADER_BYTES, meter=meter_of_asker(ofport)))
    return PortSecurityTable.SPOOFED.flow(match(in_port=ofport), report)


def no_ipv6_drop_flow(ofport: int) -> Flow:
    """Return the flow that drops and counts IPv6 from a port that has no IPv6 address.

    The agent gets no copy: every kernel sends IPv6 when its link comes up, so this is no sign of spoofing.
    """
    return PortSecurityTable.NO_IPV6.flow(match(in_port=ofport, eth_type=ETH_IPV6), b"")


def _admit(
    ofport: int, mac: int, priority: Priority = PortSecurityTable.OWN_ADDRESS, /, **fields: Value
) -> Flow:
    """Return the flow that lets packets from `ofport` pass port security if they have the source MAC `mac`.

    They must also match `fields`. They continue in RESOLVE, the table that answers ARP, ND and DHCP.
    """
    return priority.flow(match(in_port=ofport, eth_src=mac, **fields), _TO_RESOLVE)


def _admit_v4(ofport: int, mac: int, address: int) -> Iterator[Flow]:
    """Yield the flows that admit a port's IPv4 and ARP from its own MAC and address.

    ARP probes are admitted, too: their sender address is 0.0.0.0 (RFC 5227, 2.1.1).
    """
    yield _admit(ofport, mac, eth_type=ETH_IPV4, ipv4_src=address)
    for sender in (address, 0):
        yield _admit(ofport, mac, eth_type=ETH_ARP, arp_spa=sender, arp_sha=mac)


def _admit_link_local(ofport: int, mac: int) -> Iterator[Flow]:
    """Yield the flows that let a port's link-local IPv6 and address configuration pass port security.

    All packets must have the source MAC `mac`. Any IPv6 may come from that MAC's link-local address (EUI-64).
    Neighbour solicitations (RFC 4862, 5.4.2), router solicitations (RFC 4861, 4.1), DHCPv6 (RFC 8415, 18.2)
    and MLD reports (RFC 3810, 5.2.13) may come from any link-local address, and both kinds of solicitation
    also from `::`. This is safe because all replies return to the port itself.
    """
    yield _admit(ofport, mac, eth_type=ETH_IPV6, ipv6_src=link_local_number(mac))
    for source in (0, _ANY_LINK_LOCAL):
        for request in (ANY_SOLICITATION, ROUTER_SOLICITATION):
            yield _admit(ofport, mac, **request, ipv6_src=source)
    for request in (DHCPV6, ICMPV6 | {"icmpv6_type": MLD_V2_REPORT}):
        yield _admit(ofport, mac, **request, ipv6_src=_ANY_LINK_LOCAL)


def _admit_pair(ofport: int, mac: int, prefix: str, *, is_physical: bool) -> Iterator[Flow]:
    """Yield the flows that let IP and ARP from the address pair `mac`, `prefix` pass port security.

    They have a lower priority than the flows for the port's own addresses, which the prefix may contain.

    On a physical network (`is_physical`), ARP and neighbour solicitations from a prefix of several addresses
    are not admitted. They would leave the host, and neighbours could learn the port's MAC for the gateway or
    for another endpoint in the prefix.
    """
    network = ipaddress.ip_network(prefix)
    addresses = int(network.network_address), int(network.netmask)
    blocks_requests = is_physical and network.num_addresses > 1
    priority = PortSecurityTable.PAIR_PREFIX if network.num_addresses > 1 else PortSecurityTable.PAIR_ADDRESS
    if network.version == 4:
        yield _admit(ofport, mac, priority, eth_type=ETH_IPV4, ipv4_src=addresses)
        for sender in () if blocks_requests else (addresses, (0, 0xFFFFFFFF)):
            yield _admit(ofport, mac, priority, **ARP, arp_spa=sender, arp_sha=mac)
        return
    yield _admit(ofport, mac, priority, eth_type=ETH_IPV6, ipv6_src=addresses)
    if blocks_requests:
        solicitation = match(in_port=ofport, eth_src=mac, **ANY_SOLICITATION, ipv6_src=addresses)
        yield PortSecurityTable.PREFIX_SOLICITATION.flow(solicitation, b"")


def _pair_learning_flows(ofport: int, mac: int, prefix: str) -> Iterator[Flow]:
    """Yield the flow by which the agent learns that a port uses the address pair `mac`, `prefix`.

    There is no flow unless `prefix` is a single address (/32 or /128). The port's ARP or neighbour
    solicitations from `mac` and that address pass port security, and the agent gets a copy. The agent binds
    the address to the port, unless another endpoint has it. It learns from requests because machines behind a
    bridge seldom announce themselves.
    """
    address, _, prefix_length = prefix.partition("/")
    if prefix_length == "32":
        request = match(in_port=ofport, eth_src=mac, **ARP, arp_spa=ipv4_number(address), arp_sha=mac)
    elif prefix_length == "128":
        request = match(in_port=ofport, eth_src=mac, **ANY_SOLICITATION, ipv6_src=ipv6_number(address))
    else:
        return
    yield PortSecurityTable.PAIR_REQUEST.flow(request, _learn_and_admit(ofport))


def _prefix_learning_flows(ofport: int, mac: int, prefix: str, *, is_physical: bool) -> Iterator[Flow]:
    """Yield the flow by which the agent learns which addresses of the pair `mac`, `prefix` a port uses.

    The flow matches the port's packets from `mac`: ARP with a sender address in `prefix`, or neighbour
    advertisements with a target in it. They go to the agent, which decides whether to bind the address to the
    port. ARP also passes port security, except on a physical network (`is_physical`); advertisements don't. A
    /32 or /128 gets no flow.
    """
    network = ipaddress.ip_network(prefix)
    if network.num_addresses == 1:
        return
    addresses = int(network.network_address), int(network.netmask)
    if network.version == 4:
        arp = match(in_port=ofport, eth_src=mac, **ARP, arp_spa=addresses, arp_sha=mac)
        yield PortSecurityTable.PREFIX_ARP.flow(
            arp, _punt_for_learning(ofport) if is_physical else _learn_and_admit(ofport)
        )
    else:
        advertisement = match(in_port=ofport, eth_src=mac, **ADVERTISEMENT, nd_target=addresses)
        yield PortSecurityTable.PREFIX_ADVERTISEMENT.flow(
            advertisement, _punt_for_learning(ofport, DISCOVERY_BYTES)
        )


def _open_port_learning_flows(endpoint: ResolvedEndpoint, ofport: int) -> Iterator[Flow]:
    """Yield the flows by which the agent learns the addresses of an open port.

    All the port's ARP and neighbour solicitations are admitted. The agent gets a copy, unless they come from
    an IP address that the endpoint already has, and from the MAC that is recorded for this address.
    """
    for request in (ARP, ANY_SOLICITATION):
        yield PortSecurityTable.UNKNOWN_SENDER.flow(
            match(in_port=ofport, **request), _learn_and_admit(ofport)
        )
    for address in endpoint.ips:
        from_port = {"in_port": ofport, "eth_src": mac_number(endpoint.mac_of(address))}
        if ":" in address:
            from_known_address = match(**from_port, **ANY_SOLICITATION, ipv6_src=ipv6_number(address))
        else:
            from_known_address = match(**from_port, **ARP, arp_spa=ipv4_number(address))
        yield PortSecurityTable.KNOWN_SENDER.flow(from_known_address, _TO_RESOLVE)


def _learn_and_admit(ofport: int) -> bytes:
    """Return the instructions that admit a packet, and copy it to the agent to learn its source address."""
    return instructions(_punt_for_learning(ofport), _TO_RESOLVE)


def _punt_for_learning(ofport: int, size_bytes: int = _SOURCE_HEADER_BYTES) -> bytes:
    """Return the instruction that sends a packet's first `size_bytes` to the agent for address learning."""
    return apply(punt(Punt.NEW_SENDER, size_bytes, meter=meter_of_asker(ofport)))


def _admit_v6_pairs(endpoint: ResolvedEndpoint, ofport: int) -> Iterator[Flow]:
    """Yield the flows that let the neighbour discovery of a port's IPv6 address pairs pass port security.

    Each pair's MAC gets the flows of `_admit_link_local`, as the port's own MAC does. A pair with a single
    address may also announce it to all nodes by a neighbour advertisement (RFC 4861, 7.2.6).
    """
    for mac in sorted({mac_number(mac) for prefix, mac in endpoint.pairs if ":" in prefix}):
        yield from _admit_link_local(ofport, mac)
    for prefix, pair_mac in endpoint.pairs:
        if prefix.endswith("/128"):
            announcement = {"ipv6_dst": ALL_NODES, "nd_target": ipv6_number(prefix.removesuffix("/128"))}
            yield _admit(
                ofport,
                mac_number(pair_mac),
                PortSecurityTable.PAIR_ANNOUNCEMENT,
                **ADVERTISEMENT,
                **announcement,
            )


def subport_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that translate between a VLAN subport and the tagged frames of its parent port.

    Frames from the parent lose the subport's tag, and frames to the parent get it. There are no flows unless
    the subport and its parent are both plugged in on this host.
    """
    subport = lens.endpoint(id)
    if subport is None or subport.ofport is None:
        return
    port = lens.port(id)
    parent = None if port is None or port.parent is None else lens.endpoint(port.parent)
    if port is None or port.vlan is None or parent is None or parent.ofport is None:
        return
    tag, trunk_ofport = TAGGED | port.vlan, trunk_end(subport.ofport)
    from_parent = match(in_port=parent.ofport, vlan_vid=tag)
    yield ClassifyTable.FROM_TRUNK.flow(from_parent, apply(pop_vlan(), output(trunk_ofport)))
    to_parent = apply(push_vlan(), set_field("vlan_vid", tag), output(parent.ofport))
    yield ClassifyTable.TO_TRUNK.flow(match(in_port=trunk_ofport), to_parent)
