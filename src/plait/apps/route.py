"""A router's routes: on the sender's host a packet is routed once, to the network where it ends.

to an address of its own, or of another router on a subnet that it reaches --> LOCAL
a subnet          --> its network, by the interface there; the next hop is the packet's destination
a static route    --> its next hop, an endpoint of a subnet of the router's
several next hops --> a LINK by a hash of the connection; NEXT_HOP sends it on by that link
anything else     --> EXIT, if the router or the one that a route leads to has egress (`egress.py`)

Only next hops that an endpoint has are used; when a route has none left, senders receive an ICMP error.

`multipath` chooses the link, because no tracker remembers it, and the hash of a select group can change
during a connection. A next hop that fails leaves its links to the others, so no other connection moves.

A router's interface on a network of this host: the gateway that endpoints see.

ARP or ND for the gateway's address      --> ANSWER, with the interface's MAC
a ping of it                             --> LOCAL: no policy stands between an endpoint and its gateway
any other packet to the MAC              --> ROUTE, in the name of the router
to the link-local address                --> LOCAL
to the MAC of the host's services        --> ROUTE, too: they had the address before the router came

The same on every host that has an endpoint of the network: wherever it is, its gateway is there too.

Between a router here and those elsewhere, by EVPN: both route, and between them is the router's own VNI.

ROUTE     a prefix learned by BGP --> to the far router's MAC, in the router's VNI --> TRANSPORT
          behind several routers --> one of them by a hash of the connection, as with next hops
CLASSIFY  from a tunnel, in the router's VNI --> ROUTE, and from there to an endpoint of this host
LOCAL     a ping of a gateway's address --> back to the far router, which CLASSIFY has noted

All routers of a host share one MAC, because Linux bridges expect one MAC for each VTEP. Limits: a far router
that dies silently keeps its part of the connections until BGP's hold time ends, and packets from far routers
reach endpoints only, not external networks.

Source: RFC 9135, 5 (symmetric IRB), and RFC 9136, 4.4.1 (without an interface between).
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from ipaddress import IPv6Address

from plait.apps import egress
from plait.apps.resolve import responder_flow
from plait.apps.router_rules import NO_HOST, NO_ROUTE, RoutePriorities, route_priorities
from plait.apps.transport import into_tunnel
from plait.flows.actions import TO_DESTINATION, check_mtu, responder_instructions, set_next_hop, tunnel_to
from plait.flows.address_numbers import link_local_number, mac_number, prefix_match
from plait.flows.alias import SERVICES_MAC
from plait.flows.flow import Flow
from plait.flows.matches import ECHO_REQUESTS, ETH_TYPES, ICMPV4, IP_TYPES, LATER_FRAGMENT
from plait.flows.pipeline import Table
from plait.flows.registers import FROM_TUNNEL, LINK, NETWORK, ROUTER
from plait.flows.tables.admission import ClassifyTable
from plait.flows.tables.local_replies import ResolveTable
from plait.flows.tables.routing import GatewayTable, RouteTable
from plait.model.entities import Network
from plait.model.host_address import resolver_of
from plait.model.routers import router_mac, segment_between
from plait.model.topology import Hop, Route, span
from plait.model.view.lens import Lens
from plait.wire.internet import PROTO_FRAGMENT
from plait.wire.openflow.actions import apply, dec_ttl, goto, instructions, move, multipath, set_field
from plait.wire.openflow.oxm import Value, match

Mark = Callable[[Network], int]
"""Returns a source MAC for a network."""
LINKS_PER_HOP = 4
"""So that several next hops share what one that is gone had; the others keep what they have."""


def router_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """All of one router's routes, of both families."""
    router = lens.router(id)
    if router is None:
        return
    interfaces = lens.answers_for(id)
    # The view also has joined routers, whose packets begin on other hosts.
    if not any(lens.takes_part(each.network) for each in interfaces if each.router == id):
        return
    of_router = ROUTER.is_(router.vni)
    # Packets from routers elsewhere are at most as large as the MTU of their VNI.
    largest_bytes = (lens.mtu_bytes(segment_between(router)) or 0) if router.speaks_bgp else 0
    for interface in interfaces:
        # Include the other routers on the subnet: they, too, have no endpoint that a packet could go to.
        others = lens.interfaces_on(interface.network)
        for address in (each.address for each in others if each.subnet == interface.subnet):
            own = match(**of_router, **prefix_match(address, "dst"))
            yield RouteTable.OWN_ADDRESS.flow(own, goto(Table.LOCAL))
        network = lens.network(interface.network) if interface.router == id else None
        if network is not None:
            largest_bytes = max(largest_bytes, lens.mtu_bytes(network) or 0)
    routes = lens.routes(id)
    for route in routes:
        out = list(egress.by_other(lens, router, route, largest_bytes))
        yield from out or _route(lens, of_router, route, largest_bytes)
    yield from egress.routes(lens, router, {route.prefix for route in routes}, largest_bytes)


def _route(
    lens: Lens, of_router: dict[str, int | tuple[int, int]], route: Route, largest_bytes: int
) -> Iterator[Flow]:
    priorities = route_priorities(route.bits)
    destination = prefix_match(route.prefix, "dst")
    asked = match(**of_router, **destination)
    if links := links_of(lens, route, largest_bytes=largest_bytes):
        yield from by_links(priorities, {**of_router, **destination}, links, goto(Table.NEIGHBOUR))
    elif not route.hops:
        yield priorities.prefix.flow(asked, NO_ROUTE)
    elif any(lens.network(hop.interface.network) for hop in route.hops):
        yield priorities.prefix.flow(asked, NO_HOST)
    else:
        # It is about to be known; meanwhile no wider route may take its packets elsewhere.
        yield priorities.prefix.flow(asked, b"")


def links_of(lens: Lens, route: Route, *, largest_bytes: int = 0, mark: Mark | None = None) -> list[bytes]:
    """Return the actions of each of a route's links; none while it has no usable next hop.

    `largest_bytes`: the largest packet that may come. `mark` replaces the interface's MAC as the source.
    """
    ways = [
        _way(lens, hop, network, largest_bytes, mark) if _exists(lens, hop) else None
        for hop in route.hops
        if (network := lens.network(hop.interface.network)) is not None
    ]
    usable = [way for way in ways if way is not None]
    return usable if len(usable) <= 1 else _dealt(ways, usable)


def by_links(
    priorities: RoutePriorities, asked: Mapping[str, Value], links: Sequence[bytes], onward: bytes
) -> Iterator[Flow]:
    """Route by one of `links` (actions), and `onward`; a hash of the connection chooses from several."""
    # Packets from outside have lost their hop in ENTER_FIT.
    counted = dec_ttl() if priorities.prefix.table is Table.ROUTE else b""
    if len(links) == 1:
        yield priorities.prefix.flow(match(**asked), instructions(apply(counted, links[0]), onward))
        return
    chosen = multipath(len(links), LINK.field, LINK.offset, LINK.bits)
    yield priorities.prefix.flow(
        match(**asked), instructions(apply(counted, chosen), goto(priorities.link.table))
    )
    for number, way in enumerate(links):
        link = match(**asked, **LINK.is_(number))
        yield priorities.link.flow(link, instructions(apply(way), onward))


def _exists(lens: Lens, hop: Hop) -> bool:
    return hop.address is None or lens.has_next_hop(hop.interface.network, hop.address)


def _dealt(ways: list[bytes | None], usable: list[bytes]) -> list[bytes]:
    """Yield every link's next hop: its own, or in place of one that is gone each of the others in turn."""
    return [way or usable[turn % len(usable)] for turn in range(LINKS_PER_HOP) for way in ways]


def _way(lens: Lens, hop: Hop, network: Network, largest_bytes: int, mark: Mark | None) -> bytes:
    """The actions that take a packet into the hop's network."""
    next_hop = TO_DESTINATION[hop.interface.version] if hop.address is None else set_next_hop(hop.address)
    source = mac_number(hop.interface.mac) if mark is None else mark(network)
    actions = next_hop + NETWORK.set(network.vni) + set_field("eth_src", source)
    mtu_bytes = lens.mtu_bytes(network)
    # Looking at the size costs the switch a second pass through the tables: only where it can matter.
    if mtu_bytes is not None and mtu_bytes < largest_bytes:
        actions += check_mtu(mtu_bytes)
    return actions


def gateway_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows into one router from one subnet, for packets of the subnet's family."""
    interface = lens.interface(id)
    if interface is None or not lens.takes_part(interface.network):
        return
    network, router = lens.network(interface.network), lens.router(interface.router)
    if network is None or router is None:
        return
    mac = mac_number(interface.mac)
    here = NETWORK.is_(network.vni)
    # ANSWER_ND recognises answers of a router by the register.
    answer = responder_instructions(mac, ROUTER.set(router.vni))
    to_mac = {**here, "eth_dst": mac, "eth_type": ETH_TYPES[interface.version]}
    own, pings = [interface.address], [ICMPV4]
    if interface.version == 6:
        own.append(link_local := str(IPv6Address(link_local_number(mac))))
        pings = [ECHO_REQUESTS[6], {"ip_proto": PROTO_FRAGMENT, **LATER_FRAGMENT}]
        to_link_local = match(**here, **ROUTER.is_(router.vni), **prefix_match(link_local, "dst"))
        yield RouteTable.OWN_ADDRESS.flow(to_link_local, goto(Table.LOCAL))
    for address in own:
        yield responder_flow(network.vni, address, answer)
        for ping in pings:
            yield ResolveTable.GATEWAY_PING.flow(
                match(**to_mac | prefix_match(address, "dst") | ping), goto(Table.LOCAL)
            )
    yield GatewayTable.ROUTER.flow(
        match(**to_mac), instructions(apply(ROUTER.set(router.vni)), goto(Table.ROUTE))
    )
    if any(resolver_of(network, subnet) == interface.address for subnet in lens.subnets(network.id)):
        # An endpoint that asked for a name before the router came keeps that MAC for half a minute and more.
        remembered = match(**here, eth_dst=mac_number(SERVICES_MAC), **prefix_match(interface.prefix, "src"))
        as_router = apply(set_field("eth_dst", mac), ROUTER.set(router.vni))
        yield GatewayTable.CACHED_HOST_MAC.flow(remembered, instructions(as_router, goto(Table.ROUTE)))


def remote_router_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows between one router and those elsewhere, in both directions."""
    router = lens.router(id)
    if router is None or not router.speaks_bgp:
        return
    segment = segment_between(router)
    tunnel, here = lens.tunnel(segment.transport), lens.here()
    if tunnel is None or here is None:
        return
    # To a gateway host other hosts send by the same VNI what is to leave, to other MACs.
    came = {"tun_id": router.vni, "eth_dst": mac_number(router_mac(here.vtep))}
    back = move("tun_ipv6_src", "tun_ipv6_dst", 128) if ":" in here.vtep else move("tun_src", "tun_dst", 32)
    names = NETWORK.set(router.vni) + ROUTER.set(router.vni) + FROM_TUNNEL.set(1)
    arrived = instructions(apply(names, back), goto(Table.ROUTE))
    for each in lens.tunnels_in(segment.transport):
        for eth_type in IP_TYPES:
            yield ClassifyTable.REMOTE_ROUTER.flow(match(in_port=each, **came, eth_type=eth_type), arrived)
    yield from into_tunnel(lens, segment, tunnel)


def remote_prefix_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the route to one prefix."""
    learned = lens.remote_prefix(id)
    router = None if learned is None else lens.router(learned.router)
    here = lens.here()
    if learned is None or router is None or here is None:
        return
    as_router = NETWORK.set(router.vni) + set_field("eth_src", mac_number(router_mac(here.vtep)))
    links = [
        as_router + set_field("eth_dst", mac_number(each.mac)) + tunnel_to(each.vtep) for each in learned.via
    ]
    priorities = route_priorities(span(learned.prefix).bits, is_learned=True)
    destination = {**ROUTER.is_(router.vni), **prefix_match(learned.prefix, "dst")}
    yield from by_links(priorities, destination, links, goto(Table.TRANSPORT))
