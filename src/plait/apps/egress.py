"""A router's egress: packets that match none of its routes go to its external network.

The flows by OpenFlow table. EXIT begins the egress NAT, OUTSIDE picks the next hop, and LOCAL answers pings.

    ROUTE     to the external network's prefixes, 0.0.0.0/0 or ::/0, given an external gateway --> EXIT
              by a static route with a next hop on the external network --> EXIT; OUTSIDE sets that next hop
              by a route that ends at another router's gateway --> EXIT, as a packet of that router
              a ping of this host's or the router's external address --> LOCAL
    EXIT_NEW  a new connection that was not translated --> its sender gets an ICMP error: no route

A published port's replies return by the host that received the request, so EXIT also gets packets on hosts
that have no egress themselves. Floating IPs and routed IPv6 leave by the endpoint's host, even if the
router has gateway hosts. They use the gateway hosts only if the endpoint's host has no uplink.
"""

from collections.abc import Container, Iterator

import msgspec

from plait.apps.router_rules import NO_ROUTE, route_priorities
from plait.flows.actions import check_mtu, set_next_hop
from plait.flows.address_numbers import prefix_match
from plait.flows.flow import Flow
from plait.flows.matches import ECHO_REQUESTS, IP_TYPES, NEW, version_of
from plait.flows.pipeline import Table
from plait.flows.registers import FROM_TUNNEL, NETWORK, ROUTER
from plait.flows.tables.routing import RouteTable
from plait.flows.tables.snat import ExitNewTable, OutsideTable
from plait.model.entities import Network
from plait.model.routing.external import HostSnatAddresses, uplink_mtu_bytes
from plait.model.routing.routers import Router
from plait.model.routing.topology import Route, span
from plait.model.view.lens import Lens
from plait.model.view.packet_path import external_routes
from plait.model.view.records import ResolvedEndpoint
from plait.wire.openflow.actions import apply, dec_ttl, goto, instructions
from plait.wire.openflow.oxm import match

_DEFAULT_ROUTES = {4: "0.0.0.0/0", 6: "::/0"}


class LocalUplink(msgspec.Struct, frozen=True):
    """This host's attachment to an external network: the uplink's OpenFlow port, and the SNAT addresses."""

    network: Network
    uplink: int
    exit: HostSnatAddresses


def external_next_hop_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows of OUTSIDE that send egress to a static route's next hop, not to the default gateway.

    Each matches the packets of the router `id` to one route's destination. A route qualifies if it has a
    single next hop, which is on the router's external network. A host without an uplink there gets no flows.
    """
    router = lens.router(id)
    external = None if router is None or router.gateway is None else lens.network(router.gateway.network)
    if router is None or external is None or lens.uplink(external) is None:
        return
    for static in external_routes(router, lens.subnets(external.id)):
        destination = span(static.destination)
        to_destination = match(
            **NETWORK.is_(external.vni), **ROUTER.is_(router.vni), **prefix_match(static.destination, "dst")
        )
        (next_hop,) = static.next_hops
        yield OutsideTable.PREFIX.at(destination.bits).flow(
            to_destination, instructions(apply(set_next_hop(next_hop)), goto(Table.UPLINK))
        )


def local_uplink(lens: Lens, network: str) -> LocalUplink | None:
    """Return this host's uplink and SNAT addresses on an external network; None if it lacks either."""
    external = lens.network(network)
    uplink = None if external is None else lens.uplink(external)
    host_snat = None if uplink is None else lens.exit(network)
    if external is None or uplink is None or host_snat is None:
        return None
    return LocalUplink(external, uplink, host_snat)


def egress_route_flows(
    lens: Lens, router: Router, routed_prefixes: Container[str], largest_bytes: int
) -> Iterator[Flow]:
    """Yield the flows of ROUTE that send a router's egress to EXIT; none if it has no external gateway.

    They match the default routes, the external subnets, and static routes with a next hop there. They skip
    `routed_prefixes`, to which the router has inside routes. Further flows answer pings of the host's and the
    router's SNAT addresses, and reject new connections that no other flow of EXIT_NEW takes. `largest_bytes`
    is the largest MTU of the router's networks; if it exceeds the external MTU, packets are checked for size.
    """
    external = None if router.gateway is None else lens.network(router.gateway.network)
    if external is None:
        return
    in_router = ROUTER.is_(router.vni)
    to_exit = instructions(apply(_egress_actions(lens, router, external, largest_bytes)), goto(Table.EXIT))
    on_link = [subnet.prefix for subnet in lens.subnets(external.id)]
    static_prefixes = [static.destination for static in external_routes(router, lens.subnets(external.id))]
    for prefix in {*_DEFAULT_ROUTES.values(), *on_link, *static_prefixes}:
        if prefix not in routed_prefixes:
            # Routed packets that other hosts tunnel to this host are for endpoints, never for egress.
            to_prefix = match(**in_router, **FROM_TUNNEL.is_(0), **prefix_match(prefix, "dst"))
            yield route_priorities(span(prefix).bits).prefix.flow(to_prefix, to_exit)
    yield from _no_egress_flows(router)
    for owner in (lens.exit(external.id), router.gateway):
        for snat in () if owner is None else owner.addresses:
            ping = prefix_match(snat.address, "dst") | ECHO_REQUESTS[version_of(snat.address)]
            yield RouteTable.OWN_ADDRESS.flow(match(**in_router, **ping), goto(Table.LOCAL))


def lacks_host_uplink(lens: Lens, endpoint: ResolvedEndpoint) -> bool:
    """Return whether a local endpoint gets no flows to and from the host uplink: see `Port`."""
    return (port := lens.port(endpoint.id)) is not None and port.lacks_host_uplink


def transit_route_flows(lens: Lens, router: Router, route: Route, largest_bytes: int) -> Iterator[Flow]:
    """Yield the flows of a `route` of `router` whose egress is by a second router, `route.out_by`.

    Packets to the route's prefix go to EXIT as the second router's egress, and get its NAT. There are no
    flows unless the second router's external gateway serves a subnet of `router` in the route's IP version.
    `largest_bytes` is the largest MTU of `router`'s networks; if it exceeds the external MTU, packets are
    checked for size.
    """
    gateway_router = None if route.out_by is None else lens.router(route.out_by)
    external = (
        None
        if gateway_router is None or gateway_router.gateway is None
        else lens.network(gateway_router.gateway.network)
    )
    if gateway_router is None or external is None:
        return
    served = ((interface.router, interface.version) for interface in lens.served_by(gateway_router.id))
    if (router.id, span(route.prefix).version) not in served:
        return
    to_prefix = match(**ROUTER.is_(router.vni), **FROM_TUNNEL.is_(0), **prefix_match(route.prefix, "dst"))
    as_gateway_router = apply(
        ROUTER.set(gateway_router.vni), _egress_actions(lens, gateway_router, external, largest_bytes)
    )
    yield route_priorities(route.bits).prefix.flow(
        to_prefix, instructions(as_gateway_router, goto(Table.EXIT))
    )
    yield from _no_egress_flows(gateway_router)


def _egress_actions(lens: Lens, router: Router, external: Network, largest_bytes: int) -> bytes:
    """Return the actions that route a packet into the router's external network.

    They decrement the TTL and load that network's VNI into NETWORK. The size limit is the uplink's MTU, or
    the tunnel's if that is smaller and the router has gateway hosts. If `largest_bytes`, the largest MTU of
    the inside networks, exceeds the limit, the actions also mark packets above the limit as OVERSIZE.
    """
    actions = dec_ttl() + NETWORK.set(external.vni)
    mtu_bytes = uplink_mtu_bytes(external)
    if router.gateway is not None and router.gateway.hosts:
        mtu_bytes = min(mtu_bytes, lens.tunnel_mtu_bytes(external) or mtu_bytes)
    return actions + check_mtu(mtu_bytes) if mtu_bytes < largest_bytes else actions


def _no_egress_flows(router: Router) -> Iterator[Flow]:
    """Yield the fallback flows of EXIT_NEW that reject a router's new connections with ICMP "no route".

    They apply if no flow for SNAT, a floating IP or a routed source matches the connection.
    """
    for eth_type in IP_TYPES:
        yield ExitNewTable.NO_EGRESS.flow(match(**ROUTER.is_(router.vni), **NEW, eth_type=eth_type), NO_ROUTE)
