"""A router's egress: packets that match none of its routes go to its external network.

    ROUTE     a gateway --> the external network's prefixes, 0.0.0.0/0 and ::/0 --> EXIT
              a static route with a next hop there --> the same; OUTSIDE: to that next hop
              a route that ends at another router's gateway --> the same, as that router
              a ping of this host's or the router's address there --> LOCAL
    EXIT_NEW  a new connection that was not translated --> its sender gets an error: no route

Answers of a published port return by the host that received the request. So EXIT also gets packets on hosts
that have no egress themselves. Floating IPs and IPv6 without translation leave by the endpoint's own host,
even if the router has gateway hosts; they take those only from a host without an uplink.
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
from plait.model.external import HostSnatAddresses, uplink_mtu_bytes
from plait.model.routers import Router, StaticRoute
from plait.model.topology import Route, span
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import apply, dec_ttl, goto, instructions
from plait.wire.openflow.oxm import match

_DEFAULT = {4: "0.0.0.0/0", 6: "::/0"}


class ExternalHere(msgspec.Struct, frozen=True):
    """An external network at this host: the switch's port to it, and this host's own addresses there."""

    network: Network
    uplink: int
    exit: HostSnatAddresses


def external_next_hop_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows of a router's static routes whose next hops are on its external network."""
    router = lens.router(id)
    external = None if router is None or router.gateway is None else lens.network(router.gateway.network)
    if router is None or external is None or lens.uplink(external) is None:
        return
    for static in _statics(lens, router, external):
        destination = span(static.destination)
        asked = match(
            **NETWORK.is_(external.vni), **ROUTER.is_(router.vni), **prefix_match(static.destination, "dst")
        )
        (hop,) = static.next_hops
        yield OutsideTable.PREFIX.at(destination.bits).flow(
            asked, instructions(apply(set_next_hop(hop)), goto(Table.UPLINK))
        )


def _statics(lens: Lens, router: Router, external: Network) -> Iterator[StaticRoute]:
    """Yield the static routes whose next hop is on the external network."""
    there = [span(subnet.prefix) for subnet in lens.subnets(external.id)]
    for static in router.routes:
        if len(static.next_hops) == 1 and any(each.covers(span(static.next_hops[0])) for each in there):
            yield static


def outside(lens: Lens, network: str) -> ExternalHere | None:
    """An external network, if this host has an uplink to it and an SNAT address there."""
    external = lens.network(network)
    uplink = None if external is None else lens.uplink(external)
    exit = None if uplink is None else lens.exit(network)
    if external is None or uplink is None or exit is None:
        return None
    return ExternalHere(external, uplink, exit)


def routes(lens: Lens, router: Router, known: Container[str], largest_bytes: int) -> Iterator[Flow]:
    """The router's routes out, below those to prefixes that are `known`.

    `largest_bytes`: the largest packet of the router's networks; larger ones than fit outside are marked.
    """
    external = None if router.gateway is None else lens.network(router.gateway.network)
    if external is None:
        return
    of_router = ROUTER.is_(router.vni)
    out = instructions(apply(_leaving(lens, router, external, largest_bytes)), goto(Table.EXIT))
    on_link = [subnet.prefix for subnet in lens.subnets(external.id)]
    by_others = [each.destination for each in _statics(lens, router, external)]
    for prefix in {*_DEFAULT.values(), *on_link, *by_others}:
        if prefix not in known:
            # Packets that routers elsewhere send here are for endpoints, never for egress.
            asked = match(**of_router, **FROM_TUNNEL.is_(0), **prefix_match(prefix, "dst"))
            yield route_priorities(span(prefix).bits).prefix.flow(asked, out)
    yield from _untranslatable(router)
    for owner in (lens.exit(external.id), router.gateway):
        for each in () if owner is None else owner.addresses:
            ping = prefix_match(each.address, "dst") | ECHO_REQUESTS[version_of(each.address)]
            yield RouteTable.OWN_ADDRESS.flow(match(**of_router, **ping), goto(Table.LOCAL))


def by_other(lens: Lens, router: Router, route: Route, largest_bytes: int) -> Iterator[Flow]:
    """Yield the flows of a route that ends at another router's gateway, if that serves this router."""
    other = None if route.out_by is None else lens.router(route.out_by)
    external = None if other is None or other.gateway is None else lens.network(other.gateway.network)
    if other is None or external is None:
        return
    served = ((each.router, each.version) for each in lens.served_by(other.id))
    if (router.id, span(route.prefix).version) not in served:
        return
    asked = match(**ROUTER.is_(router.vni), **FROM_TUNNEL.is_(0), **prefix_match(route.prefix, "dst"))
    as_other = apply(ROUTER.set(other.vni), _leaving(lens, other, external, largest_bytes))
    yield route_priorities(route.bits).prefix.flow(asked, instructions(as_other, goto(Table.EXIT)))
    yield from _untranslatable(other)


def _leaving(lens: Lens, router: Router, external: Network, largest_bytes: int) -> bytes:
    """Return the actions that take a packet into the router's external network."""
    actions = dec_ttl() + NETWORK.set(external.vni)
    mtu_bytes = uplink_mtu_bytes(external)
    if router.gateway is not None and router.gateway.hosts:
        mtu_bytes = min(mtu_bytes, lens.tunnel_mtu_bytes(external) or mtu_bytes)
    return actions + check_mtu(mtu_bytes) if mtu_bytes < largest_bytes else actions


def _untranslatable(router: Router) -> Iterator[Flow]:
    for eth_type in IP_TYPES:
        yield ExitNewTable.NO_EGRESS.flow(match(**ROUTER.is_(router.vni), **NEW, eth_type=eth_type), NO_ROUTE)
