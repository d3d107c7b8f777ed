"""Flooding of broadcasts and unknown unicast to ports with unknown addresses, like OVN's address `unknown`.

A network without a port with unknown addresses (`networks/flooding.py`) has none of these flows. Such a port
"accepts all frames" if it has no port security, and so no security groups.

    RESOLVE   an ARP or ND request that this host can't answer --> L2, and on an overlay also the agent
              from a port that accepts all frames: ARP replies, router solicitations, and DHCP requests
              that the agent does not serve --> L2
    L2        a broadcast ARP or ND request --> all ports with unknown addresses, bypassing security groups
              other broadcast and multicast --> the ports that accept all frames
              unicast to an unknown MAC, from an unfiltered sender --> the ports that accept all frames

A filtered port receives no ARP replies from other ports. Instead the agent learns the address from the reply,
and the requester's host then answers the request (`agent/punts/learning.py`). Unless a port accepts all
frames, its requests are flooded only if their source is one of its endpoint's IP addresses, because receivers
learn the sender's address.

On a physical network most MACs are unknown, so unicast is flooded only if it comes from the uplink.
"""

from collections.abc import Iterator, Sequence

from plait.apps.assignment import DHCP_REQUEST_BYTES, DISCOVERY_BYTES
from plait.apps.multicast import PacketCopy, batch_copies, copies_to, isolated_actions, network_fork_group
from plait.apps.qos import rate_limit
from plait.apps.tracking import PortFilter
from plait.flows.actions import to_agent
from plait.flows.address_numbers import ipv4_number, ipv6_number, mac_number
from plait.flows.flow import Flow, Group
from plait.flows.matches import (
    ADVERTISEMENT,
    ARP_REPLY,
    ARP_REQUEST,
    IP_TYPES,
    MULTICAST,
    ROUTER_SOLICITATION,
    SOLICITATION,
    TO_DHCP_SERVER,
    UNICAST,
    Fields,
)
from plait.flows.pipeline import Table
from plait.flows.priority import Priority
from plait.flows.punt import Punt, meter_of_asker, punt
from plait.flows.registers import NETWORK, OUT_PORT, POLICY
from plait.flows.tables.admission import PortSecurityTable
from plait.flows.tables.local_replies import ResolveTable
from plait.flows.tables.switching import CopiesTable, L2Table
from plait.model.entities import Network
from plait.model.networks.dhcp_options import is_served
from plait.model.networks.flooding import FRAMES, REQUESTS
from plait.model.networks.qos import TrafficDirection
from plait.model.view.lens import Lens
from plait.model.view.records import ResolvedEndpoint
from plait.wire.openflow.actions import WHOLE_PACKET, apply, goto, instructions, resubmit
from plait.wire.openflow.oxm import match

_TO_L2 = goto(Table.L2)


def network_flows(lens: Lens, id: str) -> Iterator[Flow | Group]:
    """Yield the flows and groups that flood a network's frames to its ports with unknown addresses.

    All these ports, local or remote, get broadcast ARP and ND requests. Those that accept all frames also get
    other broadcast and multicast, and unicast to unknown MACs. That unicast must come from an unfiltered
    sender on an overlay, and from the uplink on a physical network.
    """
    network = lens.network(id)
    if network is None or not _has_flooding(lens, id):
        return
    subscribers, uplink = dict(lens.subscribers(id)), lens.uplink(network)
    copies = list(copies_to(lens, network, subscribers.get(REQUESTS, ()), local_copy=_untracked_copy))
    for request in (ARP_REQUEST, SOLICITATION):
        frames = [(L2Table.FLOODED_REQUEST, MULTICAST)]
        yield from _flood_flows(network, copies, request, frames, CopiesTable.FLOODED_REQUEST)
    if FRAMES not in subscribers:
        return
    ip_frames, other_frames = [(L2Table.FLOODED_IP, MULTICAST)], [(L2Table.FLOODED_OTHER, MULTICAST)]
    if network.physical is None:
        unfiltered = {**UNICAST, **POLICY.is_(0)}
        ip_frames.append((L2Table.UNKNOWN_UNICAST_IP, unfiltered))
        other_frames.append((L2Table.UNKNOWN_UNICAST_OTHER, unfiltered))
    elif uplink is not None:
        from_uplink = {**UNICAST, "in_port": uplink}
        ip_frames.append((L2Table.FLOODED_IP, from_uplink))
        other_frames.append((L2Table.FLOODED_OTHER, from_uplink))
        yield from _uplink_flows(network, uplink)
    copies = list(copies_to(lens, network, subscribers[FRAMES]))
    for eth_type in IP_TYPES:
        yield from _flood_flows(network, copies, {"eth_type": eth_type}, ip_frames, CopiesTable.FLOODED_IP)
    copies = list(copies_to(lens, network, subscribers[FRAMES], local_copy=_untracked_copy))
    yield from _flood_flows(network, copies, {}, other_frames, CopiesTable.FLOODED_OTHER)


def _has_flooding(lens: Lens, network: str) -> bool:
    """Return whether a network has a port with unknown addresses, on this host or on another.

    Such ports subscribe to the reserved multicast group `REQUESTS`. Only the group's number is read, and not
    its subscribers, so that flows are not recompiled whenever a subscriber changes.
    """
    return lens.group_number(network, REQUESTS) is not None


def _untracked_copy(lens: Lens, endpoint: ResolvedEndpoint, ofport: int, filter: PortFilter) -> PacketCopy:
    """Return the actions that deliver a flooded ARP, ND or non-IP frame to the local port `ofport`.

    The frame bypasses the port's security groups, so `filter` is ignored. It also bypasses conntrack, which
    can't handle non-IP frames and must not block address resolution. The port's ingress rate limit still
    applies.
    """
    is_limited = bool(rate_limit(lens, endpoint, TrafficDirection.INGRESS))
    return PacketCopy(OUT_PORT.set(ofport) + resubmit(Table.DELIVER), is_last=is_limited)


def _flood_flows(
    network: Network,
    copies: Sequence[PacketCopy],
    protocol: Fields,
    l2_matches: Sequence[tuple[Priority, Fields]],
    batch_priority: Priority,
) -> Iterator[Flow | Group]:
    """Yield the flows and groups that send `copies` of one kind of a network's packets.

    `protocol` has the match fields of that kind, such as ARP requests; if empty, it matches all frames. Each
    pair of a priority and further match fields in `l2_matches` becomes one flow in the table L2. `copies` has
    the actions for each receiving port or host. If they are too many for one flow, they are made in batches,
    by flows with `batch_priority` in the table COPIES.
    """
    packets, fork = {**NETWORK.is_(network.vni), **protocol}, network_fork_group(network.vni)
    l2_copies, batch_flows = batch_copies(copies, packets, batch_priority, fork)
    if batch_flows:
        yield fork
        yield from batch_flows
    for priority, fields in l2_matches if l2_copies else ():
        yield priority.flow(match(**packets, **fields), apply(*map(isolated_actions, l2_copies)))


def _uplink_flows(network: Network, uplink: int) -> Iterator[Flow]:
    """Yield the flows that let frames from a physical network's uplink be flooded instead of dropped.

    Two kinds go to the table L2: frames that are neither IP nor ARP, and those ARP replies and neighbour
    advertisements whose destination MAC is unknown. The agent gets a copy of the second kind, to learn the
    MACs of external next hops.
    """
    yield PortSecurityTable.UPLINK_OTHER.flow(match(in_port=uplink), _TO_L2)
    to_agent_and_l2 = instructions(apply(punt(Punt.NEIGHBOUR, WHOLE_PACKET)), _TO_L2)
    for reply in (ARP_REPLY, ADVERTISEMENT | {"nw_ttl": 255}):
        yield ResolveTable.UPLINK_TO_UNKNOWN_MAC.flow(
            match(**NETWORK.is_(network.vni), in_port=uplink, **reply), to_agent_and_l2
        )


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that flood a local endpoint's ARP and ND requests if this host can't answer them.

    There are none unless the network has a port with unknown addresses. On an overlay the agent gets a copy.
    The requests must come from one of the endpoint's IP addresses, unless its port accepts all frames. Then
    any source will do, and its ARP replies, its router solicitations and the DHCP requests that the agent
    does not serve are flooded, too.
    """
    endpoint = lens.endpoint(id)
    if endpoint is None or endpoint.ofport is None or not _has_flooding(lens, endpoint.network):
        return
    network, ofport = lens.network(endpoint.network), endpoint.ofport
    if network is None:
        return
    agent_copy = apply(punt(Punt.UNANSWERED, DISCOVERY_BYTES, meter=meter_of_asker(ofport)))
    flood = instructions(agent_copy, _TO_L2) if network.physical is None else _TO_L2
    accepts_all_frames = FRAMES in endpoint.multicast
    for request in (
        (ARP_REQUEST, SOLICITATION) if accepts_all_frames else map(_request_from, dict.fromkeys(endpoint.ips))
    ):
        yield ResolveTable.FLOODED.flow(match(in_port=ofport, **request), flood)
    if accepts_all_frames:
        for packet in (ARP_REPLY, ROUTER_SOLICITATION):
            yield ResolveTable.FLOODED.flow(match(in_port=ofport, **packet), _TO_L2)
        yield from _dhcp_flows(lens, endpoint, ofport)


def _request_from(address: str) -> Fields:
    """Return the match fields for ARP requests or neighbour solicitations whose source is `address`."""
    if ":" in address:
        return SOLICITATION | {"ipv6_src": ipv6_number(address)}
    return ARP_REQUEST | {"arp_spa": ipv4_number(address)}


def _dhcp_flows(lens: Lens, endpoint: ResolvedEndpoint, ofport: int) -> Iterator[Flow]:
    """Yield the flows that let a port's DHCPv4 requests reach a DHCP server on another port.

    The port accepts all frames, so other machines may be bridged behind it. The requests skip the agent, and
    continue in SERVICE like other IP packets. If the port has an address in a subnet where Plait serves DHCP,
    a second flow sends the requests from the port's own MAC to the agent instead.
    """
    yield ResolveTable.FLOODED_DHCP.flow(match(in_port=ofport, **TO_DHCP_SERVER), goto(Table.SERVICE))
    port = lens.port(endpoint.id)
    if port is None:
        return
    dhcp_subnets = {subnet.id for subnet in lens.subnets(endpoint.network) if is_served(port, subnet)}
    if any(address.subnet in dhcp_subnets for address in port.addresses):
        from_port_mac = match(in_port=ofport, eth_src=mac_number(endpoint.mac), **TO_DHCP_SERVER)
        yield ResolveTable.OPEN_PORT_DHCP.flow(from_port_mac, to_agent(Punt.DHCP, DHCP_REQUEST_BYTES))
