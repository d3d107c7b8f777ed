"""Packets across the border. A host without a neighbour has none of these flows.

    CLASSIFY      from the border's port, by a VTEP that has announced this VNI --> BORDER
    BORDER        with a source of this cluster --> drop
                  ARP or ND for an address on this host --> ANSWER
                  an announcement of an address --> the agent
                  IP; ARP and ND replies of a MAC that has a route --> BORDER_TO
    BORDER_TO     to an endpoint of this host --> L2 and its ingress rules; a reply --> DELIVER
                  to a shared router's own subnets --> ROUTE
                  larger than the MTU --> ICMP error

    RESOLVE       a request for an announced address --> ANSWER; for an unknown one --> BORDER_FLOOD
    L2, ROUTE     to a foreign MAC or prefix --> TRANSPORT, with the border's port in TUNNEL_PORT

`gateway_flows.py` routes for the foreign machines of a shared network.
"""

from collections.abc import Iterable, Iterator, Mapping
from ipaddress import IPv6Address

from plait.apps.assignment import DISCOVERY_BYTES
from plait.apps.resolve import responder_flow
from plait.apps.route import by_links
from plait.apps.router_rules import QUOTED_BYTES, route_priorities
from plait.apps.switch import OF_ROUTERS_ONLY
from plait.features.border.model import Border
from plait.features.border.priorities import (
    InBorder,
    InBorderFlood,
    InBorderTo,
    InClassify,
    InL2,
    InNeighbour,
    InResolve,
    InTransport,
)
from plait.features.border.view import (
    entrances,
    foreign_vteps,
    overlapped_subnet,
    shared_network,
    shared_router,
    stretched_networks,
    stretching_routers,
    subnets_around,
)
from plait.flows.actions import LARGEST_MTU_BYTES, check_mtu, responder_instructions, to_agent, tunnel_to
from plait.flows.address_numbers import (
    ALL_NODES_MAC,
    ipv4_number,
    ipv6_number,
    link_local_number,
    mac_number,
    prefix_match,
)
from plait.flows.flow import Flow
from plait.flows.matches import (
    ADVERTISEMENT,
    ANY_SOLICITATION,
    ARP,
    IP_TYPES,
    REPLY,
    REQUEST,
    SOLICITATION,
    Fields,
    from_vtep,
    request_for,
)
from plait.flows.packet import BROADCAST_MAC
from plait.flows.pipeline import Table
from plait.flows.priority import Priority
from plait.flows.punt import FOREIGN_CLAIMS_METER, Punt, meter_of_asker, punt
from plait.flows.registers import (
    FROM_TUNNEL,
    NETWORK,
    NEXT_HOP,
    NEXT_HOP_V6,
    OUT_PORT,
    OVERSIZE,
    ROUTER,
    TUNNEL_PORT,
)
from plait.model.border import ForeignMac, ForeignPrefix
from plait.model.entities import Network
from plait.model.flooding import REQUESTS
from plait.model.host_address import resolver_of
from plait.model.routers import router_mac, segment_between
from plait.model.topology import span
from plait.model.view.lens import Lens
from plait.model.view.records import ResolvedEndpoint
from plait.wire.openflow.actions import (
    WHOLE_PACKET,
    apply,
    clone,
    goto,
    instructions,
    output,
    resubmit,
    set_field,
)
from plait.wire.openflow.instructions import meter
from plait.wire.openflow.oxm import Value, match

_REPLIES = (REPLY, ADVERTISEMENT)


def network_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the tunnels of a shared network, and the guards of the addresses that no endpoint has."""
    if (shared := shared_network(lens, id)) is None:
        return
    border, network = shared
    yield from _tunnels(lens, border, network)
    if border.is_of_plane:
        return
    vnis = entrances(lens, network)
    for other in lens.joined(id):
        if (joined := lens.network(other)) is None or joined.vni not in vnis:
            yield from _forged_prefixes(network.vni, (subnet.prefix for subnet in lens.subnets(other)))
    for interface in lens.interfaces_on(id):
        yield from forged(lens, network, [interface.mac], [interface.address, link_local(interface.mac)])
    resolvers = (resolver_of(network, subnet) for subnet in lens.subnets(id))
    yield from forged(lens, network, [], filter(None, resolvers))
    inside = NETWORK.is_(network.vni)
    claimed = apply(punt(Punt.FOREIGN_CLAIM, WHOLE_PACKET, meter=FOREIGN_CLAIMS_METER))
    yield InBorder.OTHER_REQUEST.flow(match(**inside, **REQUEST), claimed)
    yield InBorder.ANNOUNCEMENT.flow(match(**inside, **REPLY, eth_dst=BROADCAST_MAC), claimed)
    yield InBorder.ANNOUNCEMENT.flow(match(**inside, **ADVERTISEMENT, eth_dst=ALL_NODES_MAC), claimed)


def router_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the tunnels of a shared router. They reach its own subnets and routes, and not its peers'."""
    if (shared := shared_router(lens, id)) is None:
        return
    border, router = shared
    yield from _tunnels(lens, border, segment_between(router))
    stretched = {network.id for network in stretched_networks(lens, router)}
    closed = (subnet.prefix for subnet in subnets_around(lens, id) if subnet.network not in stretched)
    yield from _forged_prefixes(router.vni, closed)
    yield too_big(NETWORK.is_(router.vni))
    yield from into_router(lens, id, NETWORK.is_(router.vni), ROUTER.set(router.vni))


def into_router(lens: Lens, router: str, sent: Mapping[str, Value], actions: bytes) -> Iterator[Flow]:
    """Yield the flows that route these foreign packets, unless they are for a peer or for the outside."""
    routed = instructions(apply(actions), goto(Table.ROUTE))
    for route in lens.routes(router):
        is_own = bool(route.hops) and all(hop.interface.router == router for hop in route.hops)
        destination = prefix_match(route.prefix, "dst")
        if sent.get("eth_type") in (None, destination["eth_type"]):
            yield InBorderTo.ROUTE.at(route.bits).flow(
                match(**{**sent, **destination}), routed if is_own else b""
            )


def too_big(received: Mapping[str, Value]) -> Flow:
    """Return the flow for a receiver's oversized packets. A leaf also floods packets that are for others."""
    error = to_agent(Punt.TOO_BIG, max(QUOTED_BYTES.values()))
    return InBorderTo.OVERSIZE.flow(match(**received, **OVERSIZE.is_(1)), error)


def _tunnels(lens: Lens, border: Border, segment: Network) -> Iterator[Flow]:
    inside = NETWORK.is_(segment.vni)
    for foreign in foreign_vteps(lens, segment.id):
        announced = match(in_port=border.ofport, tun_id=segment.vni, vlan_vid=0, **from_vtep(foreign.vtep))
        # The switch's own answers return to the sender's VTEP.
        arrival = apply(NETWORK.set(segment.vni), FROM_TUNNEL.set(1), tunnel_to(foreign.vtep))
        yield InClassify.FOREIGN_VTEP.flow(announced, instructions(arrival, goto(Table.BORDER)))
    for priority in (InBorder.OTHER, InBorderTo.OTHER):
        yield priority.flow(match(**inside), goto(Table.L2) if border.is_of_plane else b"")
    if border.is_of_plane:
        return
    for refused in (*OF_ROUTERS_ONLY, ANY_SOLICITATION):
        yield InBorder.ROUTER_ONLY.flow(match(**inside, **refused), b"")
    measured = instructions(apply(_check_size(lens, segment)), goto(Table.BORDER_TO))
    for eth_type in IP_TYPES:
        yield InBorder.IP.flow(match(**inside, eth_type=eth_type), measured)
    sent = instructions(apply(into_tunnel(lens, segment)), goto(Table.ENCAPSULATE))
    yield InTransport.TO_BORDER.flow(match(**inside, **TUNNEL_PORT.is_(border.ofport)), sent)


def into_tunnel(lens: Lens, segment: Network) -> bytes:
    """Return the actions that prepare a segment's packet for ENCAPSULATE."""
    return set_field("tun_id", segment.vni) + _check_size(lens, segment)


def _check_size(lens: Lens, segment: Network) -> bytes:
    return check_mtu(min(lens.tunnel_mtu_bytes(segment) or LARGEST_MTU_BYTES, LARGEST_MTU_BYTES))


def to_foreign_vteps(lens: Lens, id: str) -> bytes:
    """Return the actions that copy a shared network's packet to the VTEPs with a type 3 route, if any."""
    vteps = [foreign.vtep for foreign in foreign_vteps(lens, id) if foreign.floods]
    if not vteps or (shared := shared_network(lens, id)) is None:
        return b""
    border, network = shared
    return set_field("tun_id", network.vni) + b"".join(
        tunnel_to(vtep) + output(border.ofport) for vtep in vteps
    )


def _forged_prefixes(vni: int, prefixes: Iterable[str]) -> Iterator[Flow]:
    for prefix in prefixes:
        yield InBorder.FORGED.flow(match(**NETWORK.is_(vni), **prefix_match(prefix, "src")), b"")


def forged(lens: Lens, network: Network, macs: Iterable[str], addresses: Iterable[str]) -> Iterator[Flow]:
    """Yield the flows that drop foreign packets from these MACs and addresses, and claims of them."""
    sources: list[Fields] = [{"eth_src": mac_number(mac)} for mac in macs]
    vnis = entrances(lens, network)
    for address in addresses:
        for vni in vnis:
            yield from _forged_prefixes(vni, [address])
        if ":" in address:
            sources.append(ADVERTISEMENT | {"icmpv6_code": 0, "nd_target": ipv6_number(address)})
        else:
            sources.append(ARP | {"arp_spa": ipv4_number(address)})
    for source in sources:
        yield InBorder.FORGED.flow(match(**NETWORK.is_(network.vni), **source), b"")


def answer(vni: int, address: str, mac: str, *actions: bytes) -> Flow:
    """Return the flow that answers foreign requests for an address."""
    request = match(**NETWORK.is_(vni), **request_for(address))
    return InBorder.LOCAL_ADDRESS.flow(request, responder_instructions(mac_number(mac), *actions))


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the guards of a member's addresses, and on its own host its paths across the border."""
    member = lens.endpoint(id)
    network = None if member is None else lens.network(member.network)
    if member is None or network is None or (member.ofport is None and not network.is_shared):
        return
    if (shared := shared_network(lens, member.network)) is None:
        return
    border, vni = shared[0], network.vni
    mac_of = {address: member.mac_of(address) for address in member.ips}
    macs = sorted({member.mac, *mac_of.values()})
    if any(":" in address for address in member.ips):
        mac_of |= {link_local(mac): mac for mac in macs}
    if not border.is_of_plane:
        yield from forged(lens, network, macs, mac_of)
    if member.ofport is None:
        return
    for address, mac in mac_of.items():
        yield answer(vni, address, mac)
    past_rules = instructions(apply(OUT_PORT.set(member.ofport)), goto(Table.DELIVER))
    for mac in macs:
        to_member = {**NETWORK.is_(vni), "eth_dst": mac_number(mac)}
        yield InBorderTo.ENDPOINT.flow(match(**to_member), goto(Table.L2))
        if not border.is_of_plane:
            yield too_big(to_member)
        for reply in _REPLIES:
            yield InBorderTo.REPLY_TO_ENDPOINT.flow(match(**to_member, **reply), past_rules)
    yield from _flooded_requests(lens, member)


def _flooded_requests(lens: Lens, member: ResolvedEndpoint) -> Iterator[Flow]:
    copies = to_foreign_vteps(lens, member.network)
    if not copies or member.ofport is None:
        return
    limit = meter_of_asker(member.ofport)
    # The address may also be a member's whose flows are late, or be behind a port with unknown addresses.
    inside = punt(Punt.UNANSWERED, DISCOVERY_BYTES, meter=limit)
    if lens.group_number(member.network, REQUESTS) is not None:
        inside += clone(resubmit(Table.L2))
    unanswered = instructions(apply(inside), goto(Table.BORDER_FLOOD))
    for request in (REQUEST, SOLICITATION):
        yield InResolve.UNANSWERED.flow(match(in_port=member.ofport, **request), unanswered)
    yield InBorderFlood.REQUEST.flow(
        match(in_port=member.ofport), instructions(meter(limit.id), apply(copies))
    )


def foreign_mac_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows to one foreign machine, and for its ARP and ND replies."""
    foreign = lens.get(ForeignMac, id)
    if foreign is None or (shared := shared_network(lens, foreign.segment)) is None:
        return
    border, network = shared
    inside, mac = NETWORK.is_(network.vni), mac_number(foreign.mac)
    for reply in _REPLIES:
        yield InBorder.FOREIGN_REPLY.flow(match(**inside, eth_src=mac, **reply), goto(Table.BORDER_TO))
    if border.is_of_plane:
        return
    sent = instructions(apply(tunnel_to(foreign.vtep), TUNNEL_PORT.set(border.ofport)), goto(Table.TRANSPORT))
    yield InL2.FOREIGN_MAC.flow(match(**inside, eth_dst=mac), sent)
    for address in foreign.ips:
        yield responder_flow(network.vni, address, responder_instructions(mac), InResolve.FOREIGN_ADDRESS)
        yield from next_hops(lens, network.id, address, mac=foreign.mac, priority=InNeighbour.ANNOUNCED)


def next_hops(lens: Lens, id: str, address: str, *, mac: str, priority: Priority) -> Iterator[Flow]:
    """Yield the flows by which a network's shared routers reach a foreign address."""
    if (network := lens.network(id)) is None:
        return
    hop = NEXT_HOP_V6.is_(ipv6_number(address)) if ":" in address else NEXT_HOP.is_(ipv4_number(address))
    resolved = instructions(apply(set_field("eth_dst", mac_number(mac))), goto(Table.L2))
    for router in stretching_routers(lens, id):
        routed = match(**NETWORK.is_(network.vni), **ROUTER.is_(router.vni), **hop)
        yield priority.flow(routed, resolved)


def foreign_prefix_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the route to one foreign prefix (RFC 9136, section 4.4.1)."""
    foreign = lens.get(ForeignPrefix, id)
    if foreign is None or (shared := shared_router(lens, foreign.segment)) is None:
        return
    if overlapped_subnet(lens, foreign) is not None:
        return
    border, router = shared
    as_router = NETWORK.set(router.vni) + set_field("eth_src", mac_number(router_mac(border.vtep)))
    as_router += TUNNEL_PORT.set(border.ofport)
    links = [as_router + set_field("eth_dst", mac_number(mac)) + tunnel_to(vtep) for vtep, mac in foreign.via]
    priorities = route_priorities(span(foreign.prefix).bits, is_learned=True)
    destination = {**ROUTER.is_(router.vni), **prefix_match(foreign.prefix, "dst")}
    yield from by_links(priorities, destination, links, goto(Table.TRANSPORT))


def link_local(mac: str) -> str:
    """Return the IPv6 address that follows from a MAC."""
    return str(IPv6Address(link_local_number(mac_number(mac))))
