"""Packets across the border. A host without a neighbour has none of these flows.

    CLASSIFY      from the border's port, by a VTEP that has announced this VNI --> BORDER
    BORDER        with a source of this cluster --> drop
                  ARP or ND for an address on this host --> ANSWER
                  IP; ARP and ND replies of a MAC that has a route --> BORDER_TO
    BORDER_TO     to an endpoint of this host --> L2 and its ingress rules; a reply --> DELIVER
                  to a shared router's own subnets --> ROUTE

    RESOLVE       a request for an announced address --> ANSWER; for an unknown one --> BORDER_FLOOD
    L2, ROUTE     to a foreign MAC or prefix --> TRANSPORT, with the border's port in TUNNEL_PORT

Foreign machines have no flows in NEIGHBOUR, so no router brings them the packets of another network.
"""

from collections.abc import Iterable, Iterator
from ipaddress import IPv6Address

from plait.apps.assignment import DISCOVERY_BYTES
from plait.apps.resolve import answering
from plait.apps.route import by_links
from plait.apps.router_rules import route_priority
from plait.apps.switch import OF_ROUTERS_ONLY
from plait.features.border.model import Border
from plait.features.border.view import (
    foreign_vteps,
    overlapped_subnet,
    shared_network,
    shared_router,
    subnets_around,
)
from plait.flows.actions import LARGEST_MTU_BYTES, answer_with, check_mtu, tunnel_to
from plait.flows.address_numbers import ipv4_number, ipv6_number, link_local_number, mac_number, prefix_match
from plait.flows.flow import Flow, flow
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
from plait.flows.pipeline import COUNTED_PRIORITY, Table
from plait.flows.punt import Punt, meter_of_asker, punt
from plait.flows.registers import FROM_TUNNEL, NETWORK, OUT_PORT, ROUTER, TUNNEL_PORT
from plait.model.border import ForeignMac, ForeignPrefix
from plait.model.entities import Network
from plait.model.flooding import REQUESTS
from plait.model.host_address import resolver_of
from plait.model.routers import router_mac, segment_between
from plait.model.topology import span
from plait.model.view.lens import Lens
from plait.model.view.records import ResolvedEndpoint
from plait.wire.openflow.actions import apply, clone, goto, instructions, output, resubmit, set_field
from plait.wire.openflow.instructions import meter
from plait.wire.openflow.oxm import match

_FORGED, _RESOLUTION, _OF_ROUTERS, _IP = 400, 300, 200, 100
"""The priorities in BORDER."""
_BELOW_MEMBERS = 92
"""In RESOLVE and L2: below the flows of members, routers, services and the host."""
_UNANSWERED_PRIORITY = 58
"""In RESOLVE: above the flows of `apps/flooding.py`, whose work these flows include."""
LEAVING_PRIORITY = 150
"""In TRANSPORT: above the cluster's tunnels, and below the drop of packets that came from a tunnel."""
_REPLIES = (REPLY, ADVERTISEMENT)


def network(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the tunnels of a shared network, and the guards of the addresses that no endpoint has."""
    if (shared := shared_network(lens, id)) is None:
        return
    border, network = shared
    yield from _tunnels(lens, border, network)
    if border.is_of_plane:
        return
    for other in lens.joined(id):
        if other != id:
            yield from _forged_prefixes(network.vni, (subnet.prefix for subnet in lens.subnets(other)))
    for interface in lens.interfaces_on(id):
        yield from forged(network.vni, [interface.mac], [interface.address, _link_local(interface.mac)])
    resolvers = (resolver_of(network, subnet) for subnet in lens.subnets(id))
    yield from forged(network.vni, [], filter(None, resolvers))


def router(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the tunnels of a shared router. They reach its own subnets and routes, and not its peers'."""
    if (shared := shared_router(lens, id)) is None:
        return
    border, router = shared
    yield from _tunnels(lens, border, segment_between(router))
    yield from _forged_prefixes(router.vni, (subnet.prefix for subnet in subnets_around(lens, id)))
    routed = instructions(apply(ROUTER.set(router.vni)), goto(Table.ROUTE))
    for route in lens.routes(id):
        is_own = bool(route.hops) and all(hop.interface.router == id for hop in route.hops)
        destination = match(**NETWORK.is_(router.vni), **prefix_match(route.prefix, "dst"))
        yield flow(Table.BORDER_TO, 100 + route.bits, destination, routed if is_own else b"")


def _tunnels(lens: Lens, border: Border, segment: Network) -> Iterator[Flow]:
    inside = NETWORK.is_(segment.vni)
    for foreign in foreign_vteps(lens, segment.id):
        announced = match(in_port=border.ofport, tun_id=segment.vni, vlan_vid=0, **from_vtep(foreign.vtep))
        # The switch's own answers return to the sender's VTEP.
        arrival = apply(NETWORK.set(segment.vni), FROM_TUNNEL.set(1), tunnel_to(foreign.vtep))
        yield flow(Table.CLASSIFY, 104, announced, instructions(arrival, goto(Table.BORDER)))
    for table in (Table.BORDER, Table.BORDER_TO):
        yield flow(table, COUNTED_PRIORITY, match(**inside), goto(Table.L2) if border.is_of_plane else b"")
    if border.is_of_plane:
        return
    for refused in (*OF_ROUTERS_ONLY, ANY_SOLICITATION):
        yield flow(Table.BORDER, _OF_ROUTERS, match(**inside, **refused), b"")
    for eth_type in IP_TYPES:
        yield flow(Table.BORDER, _IP, match(**inside, eth_type=eth_type), goto(Table.BORDER_TO))
    sent = instructions(apply(into_tunnel(lens, segment)), goto(Table.ENCAPSULATE))
    yield flow(Table.TRANSPORT, LEAVING_PRIORITY, match(**inside, **TUNNEL_PORT.is_(border.ofport)), sent)


def into_tunnel(lens: Lens, segment: Network) -> bytes:
    """Return the actions that prepare a segment's packet for ENCAPSULATE."""
    mtu_bytes = min(lens.tunnel_mtu_bytes(segment) or LARGEST_MTU_BYTES, LARGEST_MTU_BYTES)
    return set_field("tun_id", segment.vni) + check_mtu(mtu_bytes)


def _forged_prefixes(vni: int, prefixes: Iterable[str]) -> Iterator[Flow]:
    for prefix in prefixes:
        yield flow(Table.BORDER, _FORGED, match(**NETWORK.is_(vni), **prefix_match(prefix, "src")), b"")


def forged(vni: int, macs: Iterable[str], addresses: Iterable[str]) -> Iterator[Flow]:
    """Yield the flows that drop foreign packets from these MACs and addresses, and claims of them."""
    sources: list[Fields] = [{"eth_src": mac_number(mac)} for mac in macs]
    for address in addresses:
        sources.append({**prefix_match(address, "src")})
        if ":" in address:
            sources.append(ADVERTISEMENT | {"icmpv6_code": 0, "nd_target": ipv6_number(address)})
        else:
            sources.append(ARP | {"arp_spa": ipv4_number(address)})
    for source in sources:
        yield flow(Table.BORDER, _FORGED, match(**NETWORK.is_(vni), **source), b"")


def answer(vni: int, address: str, mac: str) -> Flow:
    """Return the flow that answers foreign requests for an address."""
    request = match(**NETWORK.is_(vni), **request_for(address))
    return flow(Table.BORDER, _RESOLUTION, request, answer_with(mac_number(mac)))


def endpoint(lens: Lens, id: str) -> Iterator[Flow]:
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
        mac_of |= {_link_local(mac): mac for mac in macs}
    if not border.is_of_plane:
        yield from forged(vni, macs, mac_of)
    if member.ofport is None:
        return
    for address, mac in mac_of.items():
        yield answer(vni, address, mac)
    past_rules = instructions(apply(OUT_PORT.set(member.ofport)), goto(Table.DELIVER))
    for mac in macs:
        to_member = {**NETWORK.is_(vni), "eth_dst": mac_number(mac)}
        yield flow(Table.BORDER_TO, 100, match(**to_member), goto(Table.L2))
        for reply in _REPLIES:
            yield flow(Table.BORDER_TO, 110, match(**to_member, **reply), past_rules)
    yield from _flooded_requests(lens, border, vni, member)


def _flooded_requests(lens: Lens, border: Border, vni: int, member: ResolvedEndpoint) -> Iterator[Flow]:
    vteps = [foreign.vtep for foreign in foreign_vteps(lens, member.network) if foreign.floods]
    if not vteps or member.ofport is None:
        return
    limit = meter_of_asker(member.ofport)
    # The address may also be a member's whose flows are late, or be behind a port with unknown addresses.
    inside = punt(Punt.UNANSWERED, DISCOVERY_BYTES, meter=limit)
    if lens.group_number(member.network, REQUESTS) is not None:
        inside += clone(resubmit(Table.L2))
    unanswered = instructions(apply(inside), goto(Table.BORDER_FLOOD))
    for request in (REQUEST, SOLICITATION):
        yield flow(Table.RESOLVE, _UNANSWERED_PRIORITY, match(in_port=member.ofport, **request), unanswered)
    copies = apply(set_field("tun_id", vni), *(tunnel_to(vtep) + output(border.ofport) for vtep in vteps))
    yield flow(Table.BORDER_FLOOD, 100, match(in_port=member.ofport), instructions(meter(limit.id), copies))


def foreign_mac(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows to one foreign machine, and for its ARP and ND replies."""
    foreign = lens.get(ForeignMac, id)
    if foreign is None or (shared := shared_network(lens, foreign.segment)) is None:
        return
    border, network = shared
    inside, mac = NETWORK.is_(network.vni), mac_number(foreign.mac)
    for reply in _REPLIES:
        yield flow(Table.BORDER, _RESOLUTION, match(**inside, eth_src=mac, **reply), goto(Table.BORDER_TO))
    if border.is_of_plane:
        return
    sent = instructions(apply(tunnel_to(foreign.vtep), TUNNEL_PORT.set(border.ofport)), goto(Table.TRANSPORT))
    yield flow(Table.L2, _BELOW_MEMBERS, match(**inside, eth_dst=mac), sent)
    for address in foreign.ips:
        yield answering(network.vni, address, answer_with(mac), _BELOW_MEMBERS)


def foreign_prefix(lens: Lens, id: str) -> Iterator[Flow]:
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
    priority = route_priority(span(foreign.prefix).bits, is_learned=True)
    destination = {**ROUTER.is_(router.vni), **prefix_match(foreign.prefix, "dst")}
    yield from by_links(priority, destination, links, goto(Table.TRANSPORT))


def _link_local(mac: str) -> str:
    return str(IPv6Address(link_local_number(mac_number(mac))))
