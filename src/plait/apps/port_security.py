"""A port of this host: its network, and the packets that it may send.

With security an endpoint sends from its own MAC and its own addresses only: IPv4, ARP, IPv6, its link-local
address, and its address pairs. It may also ask for an address before it has one, and from any link-local
address. All other packets are dropped, counted by port, and shown to the agent, which learns the addresses
that the endpoint made itself (docs/design/guests.md). A port without security (a router, a bridge) may send
anything, and its ARP and ND requests are answered as for every port.

Frames of a subport between its parent's device, where they have a tag, and its own place in the switch.

CLASSIFY    from the parent's device, with the subport's tag --> without it, into the subport's trunk end
            out of the trunk end --> with the tag, to the parent's device

Packets that enter by the trunk end come out of the subport, and go on as from others (`flows/trunk.py`).

Flows that set `in_port` would need no patch ports, but `output:in_port` and the agent's own packets would
then need a second output path. A helper bridge would need a second set of flows.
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
from plait.model.flooding import REQUESTS
from plait.model.qos import TrafficDirection
from plait.model.view.lens import Lens
from plait.model.view.records import ResolvedEndpoint
from plait.wire.internet import ETH_ARP, ETH_IPV4, ETH_IPV6, ETHERNET_HEADER_BYTES, MLD_V2_REPORT
from plait.wire.openflow.actions import apply, goto, instructions, output, pop_vlan, push_vlan, set_field
from plait.wire.openflow.oxm import Value, match

_TO_SECURITY = goto(Table.PORT_SECURITY)
_TO_RESOLVE = goto(Table.RESOLVE)
_ANY_LINK_LOCAL = LINK_LOCAL, (1 << 64) - 1 << 64
_SHOWN_BYTES = ETHERNET_HEADER_BYTES + 40
"""The part of a refused packet that identifies its sender."""


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Classification and admission of a port that is plugged in here."""
    endpoint = lens.endpoint(id)
    if endpoint is None or endpoint.ofport is None:
        return
    network, filter = lens.network(endpoint.network), filter_of(lens, endpoint)
    if network is None or filter is None:
        return
    port = endpoint.ofport
    # A tenant's VLAN tag would not survive the tunnel's tables: untagged frames only.
    untagged = {"in_port": port, "vlan_vid": 0}
    bounded = qos.rate_limit(lens, endpoint, TrafficDirection.EGRESS)
    copied = b"".join(tap.on_send(lens, id) for tap in FEATURE_PORT_TAPS)
    sent = copied + NETWORK.set(network.vni) + NAT_ZONE.set(nat_zone(port)) + filter.marks
    sent += migration_mark(lens, id)
    yield ClassifyTable.ENDPOINT.flow(match(**untagged), instructions(bounded, apply(sent), _TO_SECURITY))
    if (dscp := qos.dscp(lens, endpoint)) is not None:
        marked = instructions(bounded, apply(sent, set_field("ip_dscp", dscp)), _TO_SECURITY)
        for eth_type in IP_TYPES:
            yield ClassifyTable.ENDPOINT_WITH_DSCP.flow(match(**untagged, eth_type=eth_type), marked)
    if not endpoint.security:
        yield PortSecurityTable.OPEN_PORT.flow(match(in_port=port), _TO_RESOLVE)
        yield from _note_senders(endpoint, port)
        if REQUESTS in endpoint.multicast:
            advertised = instructions(_shown(port, DISCOVERY_BYTES), _TO_RESOLVE)
            yield PortSecurityTable.UNKNOWN_SENDER.flow(match(in_port=port, **ADVERTISEMENT), advertised)
        return
    mac = mac_number(endpoint.mac)
    speaks_v4 = speaks_v6 = False
    for address in endpoint.ips:
        if ":" in address:
            speaks_v6 = True
            yield _admit(port, mac, eth_type=ETH_IPV6, ipv6_src=ipv6_number(address))
        else:
            speaks_v4 = True
            yield from _admit_v4(port, mac, ipv4_number(address))
    if speaks_v6:
        yield from _admit_link_local(port, mac)
    asks = any(subnet.dhcp and subnet.version == 4 for subnet in lens.subnets(endpoint.network))
    if speaks_v4 and (asks or network.physical is not None):
        # A client asks from no address, or from a former one. Its question goes no further than the agent.
        yield _admit(port, mac, **TO_DHCP_SERVER)
    for prefix, pair_mac in endpoint.pairs:
        yield from _admit_pair(port, mac_number(pair_mac), prefix, on_wire=network.physical is not None)
        if pair_mac != endpoint.mac and prefix.partition("/")[0] not in endpoint.ips:
            yield from _note_sender(port, mac_number(pair_mac), prefix)
        if REQUESTS in endpoint.multicast:
            yield from _note_prefix(port, mac_number(pair_mac), prefix, on_wire=network.physical is not None)
    yield from _admit_pairs_of_v6(endpoint, port)
    yield refused(port)
    if not speaks_v6 and all(":" not in prefix for prefix, _ in endpoint.pairs):
        yield without_ipv6(port)


def refused(port: int) -> Flow:
    """Packets that a port may not send: dropped, counted, and shown to the agent."""
    shown = apply(punt(Punt.REFUSED, _SHOWN_BYTES, meter=meter_of_asker(port)))
    return PortSecurityTable.SPOOFED.flow(match(in_port=port), shown)


def without_ipv6(port: int) -> Flow:
    """IPv6 of a port without such an address: every kernel tries when its link comes up, so it is no news."""
    return PortSecurityTable.NO_IPV6.flow(match(in_port=port, eth_type=ETH_IPV6), b"")


def _admit(
    port: int, mac: int, priority: Priority = PortSecurityTable.OWN_ADDRESS, /, **fields: Value
) -> Flow:
    """Return the flow that admits these packets of a port from one MAC."""
    return priority.flow(match(in_port=port, eth_src=mac, **fields), _TO_RESOLVE)


def _admit_v4(port: int, mac: int, address: int) -> Iterator[Flow]:
    """IPv4 and ARP with the port's own addresses; also probes, which ask as 0.0.0.0 (RFC 5227, 2.1.1)."""
    yield _admit(port, mac, eth_type=ETH_IPV4, ipv4_src=address)
    for sender in (address, 0):
        yield _admit(port, mac, eth_type=ETH_ARP, arp_spa=sender, arp_sha=mac)


def _admit_link_local(port: int, mac: int) -> Iterator[Flow]:
    """Admit IPv6 from a MAC's link-local address, and questions from :: or from any link-local address.

    These are duplicate address detection (RFC 4862, 5.4.2), router solicitations (RFC 4861, 4.1), DHCPv6 (RFC
    8415, 18.2) and MLD reports (RFC 3810, 5.2.13). All that they ask for comes back to the port.
    """
    yield _admit(port, mac, eth_type=ETH_IPV6, ipv6_src=link_local_number(mac))
    for source in (0, _ANY_LINK_LOCAL):
        for question in (ANY_SOLICITATION, ROUTER_SOLICITATION):
            yield _admit(port, mac, **question, ipv6_src=source)
    for question in (DHCPV6, ICMPV6 | {"icmpv6_type": MLD_V2_REPORT}):
        yield _admit(port, mac, **question, ipv6_src=_ANY_LINK_LOCAL)


def _admit_pair(port: int, mac: int, prefix: str, *, on_wire: bool) -> Iterator[Flow]:
    """Admit packets of an address pair, below the port's own addresses, which the pair may cover.

    A wide prefix may cover the gateway and addresses of others. On a physical network (`on_wire`), questions
    leave the host, and neighbours would take the endpoint for those: so it asks nothing as one of them.
    """
    network = ipaddress.ip_network(prefix)
    addresses = int(network.network_address), int(network.netmask)
    is_silent = on_wire and network.num_addresses > 1
    priority = PortSecurityTable.PAIR_PREFIX if network.num_addresses > 1 else PortSecurityTable.PAIR_ADDRESS
    if network.version == 4:
        yield _admit(port, mac, priority, eth_type=ETH_IPV4, ipv4_src=addresses)
        for sender in () if is_silent else (addresses, (0, 0xFFFFFFFF)):
            yield _admit(port, mac, priority, **ARP, arp_spa=sender, arp_sha=mac)
        return
    yield _admit(port, mac, priority, eth_type=ETH_IPV6, ipv6_src=addresses)
    if is_silent:
        asked = match(in_port=port, eth_src=mac, **ANY_SOLICITATION, ipv6_src=addresses)
        yield PortSecurityTable.PREFIX_SOLICITATION.flow(asked, b"")


def _note_sender(port: int, mac: int, prefix: str) -> Iterator[Flow]:
    """Requests from the single address of a pair with a MAC of its own: the sender has the address, unless
    another endpoint has it. Machines behind a bridge seldom announce themselves."""
    address, _, bits = prefix.partition("/")
    if bits == "32":
        asked = match(in_port=port, eth_src=mac, **ARP, arp_spa=ipv4_number(address), arp_sha=mac)
    elif bits == "128":
        asked = match(in_port=port, eth_src=mac, **ANY_SOLICITATION, ipv6_src=ipv6_number(address))
    else:
        return
    yield PortSecurityTable.PAIR_REQUEST.flow(asked, _noted(port))


def _note_prefix(port: int, mac: int, prefix: str, *, on_wire: bool) -> Iterator[Flow]:
    """ARP and advertisements for addresses of a wide pair: the agent decides whether the port has them."""
    network = ipaddress.ip_network(prefix)
    if network.num_addresses == 1:
        return
    addresses = int(network.network_address), int(network.netmask)
    if network.version == 4:
        sent = match(in_port=port, eth_src=mac, **ARP, arp_spa=addresses, arp_sha=mac)
        yield PortSecurityTable.PREFIX_ARP.flow(sent, _shown(port) if on_wire else _noted(port))
    else:
        advertised = match(in_port=port, eth_src=mac, **ADVERTISEMENT, nd_target=addresses)
        yield PortSecurityTable.PREFIX_ADVERTISEMENT.flow(advertised, _shown(port, DISCOVERY_BYTES))


def _note_senders(endpoint: ResolvedEndpoint, port: int) -> Iterator[Flow]:
    """Without port security: all questions, but those from addresses that are known."""
    for question in (ARP, ANY_SOLICITATION):
        yield PortSecurityTable.UNKNOWN_SENDER.flow(match(in_port=port, **question), _noted(port))
    for address in endpoint.ips:
        sent = {"in_port": port, "eth_src": mac_number(endpoint.mac_of(address))}
        if ":" in address:
            known = match(**sent, **ANY_SOLICITATION, ipv6_src=ipv6_number(address))
        else:
            known = match(**sent, **ARP, arp_spa=ipv4_number(address))
        yield PortSecurityTable.KNOWN_SENDER.flow(known, _TO_RESOLVE)


def _noted(port: int) -> bytes:
    """Packets that go on, and are shown to the agent."""
    return instructions(_shown(port), _TO_RESOLVE)


def _shown(port: int, size_bytes: int = _SHOWN_BYTES) -> bytes:
    return apply(punt(Punt.NEW_SENDER, size_bytes, meter=meter_of_asker(port)))


def _admit_pairs_of_v6(endpoint: ResolvedEndpoint, port: int) -> Iterator[Flow]:
    """Admit the packets that IPv6 address pairs need: from their MACs' link-local addresses, solicitations
    from ::, and unsolicited advertisements of single addresses to all nodes (RFC 4861, 7.2.6)."""
    for mac in sorted({mac_number(mac) for prefix, mac in endpoint.pairs if ":" in prefix}):
        yield from _admit_link_local(port, mac)
    for prefix, pair_mac in endpoint.pairs:
        if prefix.endswith("/128"):
            announced = {"ipv6_dst": ALL_NODES, "nd_target": ipv6_number(prefix.removesuffix("/128"))}
            yield _admit(
                port, mac_number(pair_mac), PortSecurityTable.PAIR_ANNOUNCEMENT, **ADVERTISEMENT, **announced
            )


def subport_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield both directions of a subport of this host, while its parent has one."""
    subport = lens.endpoint(id)
    if subport is None or subport.ofport is None:
        return
    port = lens.port(id)
    parent = None if port is None or port.parent is None else lens.endpoint(port.parent)
    if port is None or port.vlan is None or parent is None or parent.ofport is None:
        return
    tag, end = TAGGED | port.vlan, trunk_end(subport.ofport)
    from_parent = match(in_port=parent.ofport, vlan_vid=tag)
    yield ClassifyTable.FROM_TRUNK.flow(from_parent, apply(pop_vlan(), output(end)))
    tagged = apply(push_vlan(), set_field("vlan_vid", tag), output(parent.ofport))
    yield ClassifyTable.TO_TRUNK.flow(match(in_port=end), tagged)
