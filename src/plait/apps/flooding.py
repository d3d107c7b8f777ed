"""Copies for ports with unknown addresses (`model/flooding.py`). A network without one has no such flows.

    RESOLVE   a request that the host can't answer --> the agent as always, and L2
              ARP replies, router solicitations, and DHCP without a lease, of a port without security --> L2
    L2        a request to all --> every port with unknown addresses, past its rules
              a broadcast; unicast of an unfiltered sender to an unknown MAC --> those without security

A filtered port gets no ARP from others. Its host learns the address from the reply, and then answers itself
(`agent/punts/learning.py`). A port with security floods requests only from its known addresses, because
receivers learn the sender's address.

On a physical network most MACs are unknown, so unicast is flooded only if it comes from the wire.
"""

from collections.abc import Iterator, Sequence

from plait.apps.assignment import DATAGRAM_BYTES, DISCOVERY_BYTES
from plait.apps.multicast import PacketCopy, apart, copies_to, fork_of, in_parts
from plait.apps.qos import rate_limit
from plait.apps.tracking import PortFilter
from plait.flows.actions import to_agent
from plait.flows.address_numbers import ipv4_number, ipv6_number, mac_number
from plait.flows.flow import Flow, Group
from plait.flows.matches import (
    ADVERTISEMENT,
    IP_TYPES,
    MULTICAST,
    REPLY,
    REQUEST,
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
from plait.model.flooding import FRAMES, REQUESTS
from plait.model.qos import TrafficDirection
from plait.model.view.lens import Lens
from plait.model.view.records import ResolvedEndpoint
from plait.wire.openflow.actions import WHOLE_PACKET, apply, goto, instructions, resubmit
from plait.wire.openflow.oxm import match

_TO_L2 = goto(Table.L2)


def network_flows(lens: Lens, id: str) -> Iterator[Flow | Group]:
    """Yield the flows that copy a network's frames."""
    network = lens.network(id)
    if network is None or not _floods(lens, id):
        return
    subscribers, uplink = dict(lens.subscribers(id)), lens.uplink(network)
    copies = list(copies_to(lens, network, subscribers.get(REQUESTS, ()), delivered=_untracked))
    for request in (REQUEST, SOLICITATION):
        frames = [(L2Table.FLOODED_REQUEST, MULTICAST)]
        yield from _copied(network, copies, request, frames, CopiesTable.FLOODED_REQUEST)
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
        yield from _from_wire(network, uplink)
    copies = list(copies_to(lens, network, subscribers[FRAMES]))
    for eth_type in IP_TYPES:
        yield from _copied(network, copies, {"eth_type": eth_type}, ip_frames, CopiesTable.FLOODED_IP)
    copies = list(copies_to(lens, network, subscribers[FRAMES], delivered=_untracked))
    yield from _copied(network, copies, {}, other_frames, CopiesTable.FLOODED_OTHER)


def _floods(lens: Lens, network: str) -> bool:
    """Whether a network has a port with unknown addresses. The number changes less often than subscribers."""
    return lens.group_number(network, REQUESTS) is not None


def _untracked(lens: Lens, endpoint: ResolvedEndpoint, port: int, filter: PortFilter) -> PacketCopy:
    """A copy that passes neither rules nor a connection tracker, which takes only IP."""
    is_limited = bool(rate_limit(lens, endpoint, TrafficDirection.INGRESS))
    return PacketCopy(OUT_PORT.set(port) + resubmit(Table.DELIVER), is_last=is_limited)


def _copied(
    network: Network,
    copies: Sequence[PacketCopy],
    kind: Fields,
    frames: Sequence[tuple[Priority, Fields]],
    in_copies: Priority,
) -> Iterator[Flow | Group]:
    """Yield the flows that copy one kind of packets; `frames`: the priority and the match of each flow."""
    packets, fork = {**NETWORK.is_(network.vni), **kind}, fork_of(network.vni)
    at_once, parts = in_parts(copies, packets, in_copies, fork)
    if parts:
        yield fork
        yield from parts
    for priority, fields in frames if at_once else ():
        yield priority.flow(match(**packets, **fields), apply(*map(apart, at_once)))


def _from_wire(network: Network, uplink: int) -> Iterator[Flow]:
    """Admit the frames that are not IP, and the replies to MACs that no port has."""
    yield PortSecurityTable.UPLINK_OTHER.flow(match(in_port=uplink), _TO_L2)
    noted = instructions(apply(punt(Punt.NEIGHBOUR, WHOLE_PACKET)), _TO_L2)
    for reply in (REPLY, ADVERTISEMENT | {"nw_ttl": 255}):
        yield ResolveTable.UPLINK_TO_UNKNOWN_MAC.flow(
            match(**NETWORK.is_(network.vni), in_port=uplink, **reply), noted
        )


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that send on what an endpoint of this host asks, if the host can't answer it."""
    endpoint = lens.endpoint(id)
    if endpoint is None or endpoint.ofport is None or not _floods(lens, endpoint.network):
        return
    network, port = lens.network(endpoint.network), endpoint.ofport
    if network is None:
        return
    ask_again = apply(punt(Punt.UNANSWERED, DISCOVERY_BYTES, meter=meter_of_asker(port)))
    flooded = instructions(ask_again, _TO_L2) if network.physical is None else _TO_L2
    is_open = FRAMES in endpoint.multicast
    for request in (REQUEST, SOLICITATION) if is_open else map(_request_from, dict.fromkeys(endpoint.ips)):
        yield ResolveTable.FLOODED.flow(match(in_port=port, **request), flooded)
    if is_open:
        for packet in (REPLY, ROUTER_SOLICITATION):
            yield ResolveTable.FLOODED.flow(match(in_port=port, **packet), _TO_L2)
        yield from _dhcp(lens, endpoint, port)


def _request_from(address: str) -> Fields:
    if ":" in address:
        return SOLICITATION | {"ipv6_src": ipv6_number(address)}
    return REQUEST | {"arp_spa": ipv4_number(address)}


def _dhcp(lens: Lens, endpoint: ResolvedEndpoint, ofport: int) -> Iterator[Flow]:
    """The agent answers only the port's own MAC, and only if it has a lease. Others may find a server."""
    yield ResolveTable.FLOODED_DHCP.flow(match(in_port=ofport, **TO_DHCP_SERVER), goto(Table.SERVICE))
    serving = {each.id for each in lens.subnets(endpoint.network) if each.dhcp and each.version == 4}
    port = lens.port(endpoint.id)
    if port is not None and any(each.subnet in serving for each in port.addresses):
        own = match(in_port=ofport, eth_src=mac_number(endpoint.mac), **TO_DHCP_SERVER)
        yield ResolveTable.OPEN_PORT_DHCP.flow(own, to_agent(Punt.DHCP, DATAGRAM_BYTES))
