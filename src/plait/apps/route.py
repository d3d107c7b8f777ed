"""Distributed routing: the sender's host routes a packet once, straight into its destination network.

A router's routing table (`router_flows`), by destination:

    its own address, or another router's on a subnet that it reaches --> LOCAL, which answers pings
    a subnet          --> that subnet's network, by the interface there; the next hop is the destination
    a static route    --> its next hop, an endpoint in one of the router's subnets
    several next hops --> ECMP: a hash of the connection selects a link, and NEXT_HOP applies its next hop
    anything else     --> EXIT, if this router or a next-hop router has an external gateway (`egress.py`)

A next hop is used only while an endpoint has its address. If a route has no such next hop, senders receive an
ICMP error, unless a port replies to the agent's request for that address (`agent/punts/next_hops.py`).

A link is one bucket of the ECMP hash. The `multipath` action selects it, because conntrack does not store the
choice, and the hash of a select group can change during a connection. The links of a failed next hop pass to
the remaining next hops, so no other connection moves.

A router's interface as the gateway of local endpoints (`gateway_flows`):

    ARP or ND for the gateway's address     --> ANSWER, with the interface's MAC
    a ping of that address                  --> LOCAL, before any security group
    any other packet to the interface's MAC --> ROUTE, with the router's VNI in ROUTER
    to the interface's link-local address   --> LOCAL
    to the MAC of the host's DNS resolver   --> ROUTE, too: it answers for the gateway until a router exists

Every host with an endpoint of the network has these flows, so an endpoint's gateway is always on its host.

EVPN routing to remote routers (`remote_router_flows`, `remote_prefix_flows`): both ends route, and the tunnel
between them carries the router's own VNI.

    ROUTE     a prefix learned by BGP --> the remote router's MAC, in the router's VNI --> TRANSPORT
              a prefix behind several remote routers --> ECMP, as with several next hops
    CLASSIFY  from a tunnel, in the router's VNI --> ROUTE, and from there to a local endpoint
    LOCAL     a ping of a gateway's address --> back to the remote router, whose VTEP CLASSIFY has saved

All routers of a host share one MAC, because Linux bridges expect one MAC for each VTEP. Limits: a remote
router that fails silently keeps its share of the connections until BGP's hold time ends, and packets from
remote routers reach only endpoints, not external networks.

Source: RFC 9135, 5 (symmetric IRB), and RFC 9136, 4.4.1 (the interface-less model).
"""

from collections.abc import Callable, Iterator, Mapping, Sequence

from plait.apps import egress
from plait.apps.resolve import responder_flow
from plait.apps.router_rules import NO_HOST, NO_ROUTE, RoutePriorities, route_priorities
from plait.apps.transport import tunnel_egress_flows
from plait.flows.actions import (
    DESTINATION_AS_NEXT_HOP,
    TO_TUNNEL_SENDER,
    check_mtu,
    responder_instructions,
    set_next_hop,
    tunnel_to,
)
from plait.flows.address_numbers import link_local_address, mac_number, prefix_match
from plait.flows.alias import SERVICES_MAC
from plait.flows.flow import Flow
from plait.flows.matches import ECHO_REQUESTS, ETH_TYPES, ICMPV4, IP_TYPES, LATER_FRAGMENT, version_of
from plait.flows.pipeline import Table
from plait.flows.registers import FROM_TUNNEL, LINK, NETWORK, ROUTER
from plait.flows.tables.admission import ClassifyTable
from plait.flows.tables.local_replies import ResolveTable
from plait.flows.tables.routing import GatewayTable, RouteTable
from plait.model.entities import Network
from plait.model.networks.host_address import resolver_of
from plait.model.routing.routers import router_mac, segment_between
from plait.model.routing.topology import Hop, Route, span
from plait.model.view.lens import Lens
from plait.wire.internet import PROTO_FRAGMENT
from plait.wire.openflow.actions import apply, dec_ttl, goto, instructions, multipath, set_field
from plait.wire.openflow.oxm import Value, match

SourceMacOf = Callable[[Network], int]
"""A function that returns the source MAC for packets that are routed into a given network."""
LINKS_PER_HOP = 4
"""The number of links (buckets of the ECMP hash) for each next hop.

With several, the traffic of a failed next hop is spread over the remaining ones, which keep their own links.
"""


def router_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the routing table of the router `id`, for IPv4 and IPv6, if one of its networks has a local port.

    The table has the router's own addresses, its connected subnets, its static routes and its routes to
    external networks.
    """
    router = lens.router(id)
    if router is None:
        return
    interfaces = lens.answers_for(id)
    # The view also has connected routers without a local network, which route only on other hosts.
    if not any(lens.takes_part(interface.network) for interface in interfaces if interface.router == id):
        return
    router_match = ROUTER.is_(router.vni)
    # Packets from remote EVPN routers are at most as large as the MTU of the router's VNI.
    largest_bytes = (lens.mtu_bytes(segment_between(router)) or 0) if router.speaks_bgp else 0
    for interface in interfaces:
        # Include the other routers on the subnet, because their addresses have no endpoint either.
        network_interfaces = lens.interfaces_on(interface.network)
        for address in (peer.address for peer in network_interfaces if peer.subnet == interface.subnet):
            to_router_address = match(**router_match, **prefix_match(address, "dst"))
            yield RouteTable.OWN_ADDRESS.flow(to_router_address, goto(Table.LOCAL))
        network = lens.network(interface.network) if interface.router == id else None
        if network is not None:
            largest_bytes = max(largest_bytes, lens.mtu_bytes(network) or 0)
    routes = lens.routes(id)
    for route in routes:
        egress_flows = list(egress.transit_route_flows(lens, router, route, largest_bytes))
        yield from egress_flows or _route_flows(lens, router_match, route, largest_bytes)
    yield from egress.egress_route_flows(lens, router, {route.prefix for route in routes}, largest_bytes)


def _route_flows(
    lens: Lens, router_match: dict[str, int | tuple[int, int]], route: Route, largest_bytes: int
) -> Iterator[Flow]:
    """Yield the flows that forward the packets for one connected or static route's prefix to a next hop.

    `router_match` selects the router. If the route has no next hops, the sender gets the ICMP error "no
    route". If none of them is usable, it gets "host unreachable", but the packets are dropped silently while
    the networks of all next hops are unknown. `largest_bytes`, the size of the largest packet that can reach
    the router, decides whether an MTU check is needed.
    """
    priorities = route_priorities(route.bits)
    destination = prefix_match(route.prefix, "dst")
    route_match = match(**router_match, **destination)
    if links := route_links(lens, route, largest_bytes=largest_bytes):
        yield from ecmp_route_flows(priorities, {**router_match, **destination}, links, goto(Table.NEIGHBOUR))
    elif not route.hops:
        yield priorities.prefix.flow(route_match, NO_ROUTE)
    elif any(lens.network(hop.interface.network) for hop in route.hops):
        yield priorities.prefix.flow(route_match, NO_HOST)
    else:
        # The next hop's network is not known yet. Drop, so that no shorter prefix takes the packets.
        yield priorities.prefix.flow(route_match, b"")


def route_links(
    lens: Lens, route: Route, *, largest_bytes: int = 0, mark: SourceMacOf | None = None
) -> list[bytes]:
    """Return, for each link (bucket of the ECMP hash) of a route, the actions that route to its next hop.

    The list has a single link if only one next hop is usable, and is empty if none is. `largest_bytes` is the
    size of the largest packet that can arrive; a network with a smaller MTU gets an MTU check. The packets'
    source MAC becomes the router interface's. If the function `mark` is given, it becomes the MAC that `mark`
    returns for the next hop's network, such as a marker.
    """
    hop_actions = [
        next_hop_actions(lens, hop, network, largest_bytes, mark) if _is_usable(lens, hop) else None
        for hop in route.hops
        if (network := lens.network(hop.interface.network)) is not None
    ]
    usable = [actions for actions in hop_actions if actions is not None]
    return usable if len(usable) <= 1 else _actions_by_link(hop_actions, usable)


def ecmp_route_flows(
    priorities: RoutePriorities, route_match: Mapping[str, Value], links: Sequence[bytes], goto_next: bytes
) -> Iterator[Flow]:
    """Yield the flows that forward a route's packets to its next hop, or by ECMP to one of several.

    `route_match` selects the packets. `links` has the next-hop actions of each link, and must not be empty.
    `goto_next` is the instruction that follows them. With one link, the flow at `priorities.prefix` applies
    its actions. With several, that flow hashes the connection into the register LINK, and each link has a
    flow at `priorities.link`, in another table.
    """
    # ENTER_FIT has already decremented the TTL of packets from an external network.
    decrement_ttl = dec_ttl() if priorities.prefix.table is Table.ROUTE else b""
    if len(links) == 1:
        yield priorities.prefix.flow(
            match(**route_match), instructions(apply(decrement_ttl, links[0]), goto_next)
        )
        return
    select_link = multipath(len(links), LINK.field, LINK.offset, LINK.bits)
    yield priorities.prefix.flow(
        match(**route_match), instructions(apply(decrement_ttl, select_link), goto(priorities.link.table))
    )
    for number, link_actions in enumerate(links):
        link_match = match(**route_match, **LINK.is_(number))
        yield priorities.link.flow(link_match, instructions(apply(link_actions), goto_next))


def _is_usable(lens: Lens, hop: Hop) -> bool:
    """Return whether a route's next hop can receive packets: a known endpoint must have its IP address.

    The hop of a connected route has no address, and is always usable.
    """
    return hop.address is None or lens.has_next_hop(hop.interface.network, hop.address)


def _actions_by_link(hop_actions: list[bytes | None], usable: list[bytes]) -> list[bytes]:
    """Return the next-hop actions of each link of an ECMP route, with `LINKS_PER_HOP` links a next hop.

    `hop_actions` has each next hop's actions, or None if it has failed. `usable` is the same list without the
    Nones. Only a failed next hop's links are spread over `usable`, so that no other connection moves.
    """
    return [actions or usable[turn % len(usable)] for turn in range(LINKS_PER_HOP) for actions in hop_actions]


def next_hop_actions(
    lens: Lens, hop: Hop, network: Network, largest_bytes: int = 0, source_mac_of: SourceMacOf | None = None
) -> bytes:
    """Return the actions that route a packet into `network`, towards the next hop `hop`.

    They store the network and the next hop's IP address in registers; for a connected route, that address is
    the packet's destination. They set the source MAC: the router interface's, or `source_mac_of(network)` if
    given. They check the network's MTU if it is below `largest_bytes`, the size of the largest packet that
    can arrive.
    """
    next_hop = (
        DESTINATION_AS_NEXT_HOP[hop.interface.version] if hop.address is None else set_next_hop(hop.address)
    )
    source = mac_number(hop.interface.mac) if source_mac_of is None else source_mac_of(network)
    actions = next_hop + NETWORK.set(network.vni) + set_field("eth_src", source)
    mtu_bytes = lens.mtu_bytes(network)
    # The MTU check costs the switch a second pass through the tables, so add it only where it can fail.
    if mtu_bytes is not None and mtu_bytes < largest_bytes:
        actions += check_mtu(mtu_bytes)
    return actions


def gateway_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows by which the router interface `id` acts as the gateway of its subnet on this host.

    They exist while its network has a local port. They answer ARP, ND and pings for the interface's address
    and, in IPv6, its link-local address. Other IP packets to its MAC go to the routing table, if they have
    the subnet's IP version.
    """
    interface = lens.interface(id)
    if interface is None or not lens.takes_part(interface.network):
        return
    network, router = lens.network(interface.network), lens.router(interface.router)
    if network is None or router is None:
        return
    mac = mac_number(interface.mac)
    in_network = NETWORK.is_(network.vni)
    # ANSWER_ND sets the router flag in an advertisement if the register ROUTER is set.
    responder = responder_instructions(mac, ROUTER.set(router.vni))
    to_mac = {**in_network, "eth_dst": mac, "eth_type": ETH_TYPES[interface.version]}
    addresses, pings = [interface.address], [ICMPV4]
    if interface.version == 6:
        addresses.append(link_local := link_local_address(interface.mac))
        pings = [ECHO_REQUESTS[6], {"ip_proto": PROTO_FRAGMENT, **LATER_FRAGMENT}]
        to_link_local = match(**in_network, **ROUTER.is_(router.vni), **prefix_match(link_local, "dst"))
        yield RouteTable.OWN_ADDRESS.flow(to_link_local, goto(Table.LOCAL))
    for address in addresses:
        yield responder_flow(network.vni, address, responder)
        for ping in pings:
            yield ResolveTable.GATEWAY_PING.flow(
                match(**to_mac | prefix_match(address, "dst") | ping), goto(Table.LOCAL)
            )
    yield GatewayTable.ROUTER.flow(
        match(**to_mac), instructions(apply(ROUTER.set(router.vni)), goto(Table.ROUTE))
    )
    if any(resolver_of(network, subnet) == interface.address for subnet in lens.subnets(network.id)):
        # An endpoint that queried DNS before the router existed caches the services' MAC for 30 s or more.
        to_cached_mac = match(
            **in_network, eth_dst=mac_number(SERVICES_MAC), **prefix_match(interface.prefix, "src")
        )
        as_router = apply(set_field("eth_dst", mac), ROUTER.set(router.vni))
        yield GatewayTable.CACHED_HOST_MAC.flow(to_cached_mac, instructions(as_router, goto(Table.ROUTE)))


def remote_router_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the tunnel flows between the router `id` and remote EVPN routers, if it has route targets.

    Tunnelled IP packets with the router's L3 VNI and this host's router MAC go to the routing table. Packets
    that are routed to a remote router are encapsulated with that VNI (symmetric IRB).
    """
    router = lens.router(id)
    if router is None or not router.speaks_bgp:
        return
    segment = segment_between(router)
    tunnel, host = lens.tunnel(segment.transport), lens.here()
    if tunnel is None or host is None:
        return
    # Match the MAC, too: egress that is tunnelled to a gateway host has the same VNI, but other MACs.
    tunnel_match = {"tun_id": router.vni, "eth_dst": mac_number(router_mac(host.vtep))}
    save_remote_vtep = TO_TUNNEL_SENDER[version_of(host.vtep)]
    set_registers = NETWORK.set(router.vni) + ROUTER.set(router.vni) + FROM_TUNNEL.set(1)
    to_route = instructions(apply(set_registers, save_remote_vtep), goto(Table.ROUTE))
    for tunnel_port in lens.tunnels_in(segment.transport):
        for eth_type in IP_TYPES:
            yield ClassifyTable.REMOTE_ROUTER.flow(
                match(in_port=tunnel_port, **tunnel_match, eth_type=eth_type), to_route
            )
    yield from tunnel_egress_flows(lens, segment, tunnel)


def remote_prefix_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the route for the BGP-learned prefix `id`, in the table of the router that has imported it.

    Packets to the prefix get the MAC and the VTEP of the remote EVPN router that announces it, and go to
    TRANSPORT in the importing router's VNI. If several remote routers announce it, ECMP selects one of them.
    """
    learned = lens.remote_prefix(id)
    router = None if learned is None else lens.router(learned.router)
    host = lens.here()
    if learned is None or router is None or host is None:
        return
    as_router = NETWORK.set(router.vni) + set_field("eth_src", mac_number(router_mac(host.vtep)))
    links = [
        as_router + set_field("eth_dst", mac_number(remote.mac)) + tunnel_to(remote.vtep)
        for remote in learned.via
    ]
    priorities = route_priorities(span(learned.prefix).bits, is_learned=True)
    destination = {**ROUTER.is_(router.vni), **prefix_match(learned.prefix, "dst")}
    yield from ecmp_route_flows(priorities, destination, links, goto(Table.TRANSPORT))
