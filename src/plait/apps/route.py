"""A router's routes: on the sender's host a packet is routed once, to the network where it ends.

to an address of its own, or of another router on a subnet that it reaches --> LOCAL
a subnet          --> its network, by the interface there; the next hop is the packet's destination
a static route    --> its next hop, an endpoint of a subnet of the router's
several next hops --> a LINK by a hash of the connection; NEXT_HOP sends it on by that link
anything else     --> EXIT, if the router has egress (`way_out.py`)

Only next hops that an endpoint has are used; when a route has none left, senders receive an ICMP error.

`multipath` chooses the link, because a group of type `select` would need an id on every host and is no
faster. A next hop that fails leaves its links to the others, so no other connection moves.
"""

from collections.abc import Iterator, Mapping, Sequence

from plait.apps import way_out
from plait.apps.router_rules import NO_HOST, NO_ROUTE, OWN_ADDRESS_PRIORITY, route_priority
from plait.flows.actions import TO_DESTINATION, check_mtu, set_next_hop
from plait.flows.address_numbers import mac_number, prefix_match
from plait.flows.flow import Flow, flow
from plait.flows.pipeline import Table
from plait.flows.registers import LINK, NETWORK, ROUTER
from plait.model.entities import Network
from plait.model.routers import segment_between
from plait.model.topology import Hop, Route
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import (
    apply,
    dec_ttl,
    goto,
    instructions,
    multipath,
    set_field,
)
from plait.wire.openflow.oxm import Value, match

LINKS_PER_HOP = 4
"""So that several next hops share what one that is gone had; the others keep what they have."""

_TO_LOCAL = goto(Table.LOCAL)
_TO_NEXT_HOP = goto(Table.NEXT_HOP)
_TO_NEIGHBOUR = goto(Table.NEIGHBOUR)


def router(lens: Lens, id: str) -> Iterator[Flow]:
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
            yield flow(Table.ROUTE, OWN_ADDRESS_PRIORITY, own, _TO_LOCAL)
        network = lens.network(interface.network) if interface.router == id else None
        if network is not None:
            largest_bytes = max(largest_bytes, lens.mtu_bytes(network) or 0)
    routes = lens.routes(id)
    for route in routes:
        yield from _route(lens, of_router, route, largest_bytes)
    yield from way_out.routes(lens, router, {route.prefix for route in routes}, largest_bytes)


def _route(
    lens: Lens, of_router: dict[str, int | tuple[int, int]], route: Route, largest_bytes: int
) -> Iterator[Flow]:
    priority = route_priority(route.bits)
    destination = prefix_match(route.prefix, "dst")
    asked = match(**of_router, **destination)
    known = [
        (hop, network) for hop in route.hops if (network := lens.network(hop.interface.network)) is not None
    ]
    ways = [_way(lens, hop, network, largest_bytes) if _exists(lens, hop) else None for hop, network in known]
    usable = [way for way in ways if way is not None]
    if not route.hops:
        yield flow(Table.ROUTE, priority, asked, NO_ROUTE)
    elif not known:
        # It is about to be known; meanwhile no wider route may take its packets elsewhere.
        yield flow(Table.ROUTE, priority, asked, b"")
    elif not usable:
        yield flow(Table.ROUTE, priority, asked, NO_HOST)
    else:
        links = usable if len(usable) == 1 else _dealt(ways, usable)
        yield from by_links(priority, {**of_router, **destination}, links, _TO_NEIGHBOUR)


def by_links(
    priority: int, asked: Mapping[str, Value], links: Sequence[bytes], onward: bytes
) -> Iterator[Flow]:
    """Route by one of `links` (actions), and `onward`; a hash of the connection chooses from several."""
    if len(links) == 1:
        yield flow(Table.ROUTE, priority, match(**asked), instructions(apply(dec_ttl(), links[0]), onward))
        return
    chosen = multipath(len(links), LINK.field, LINK.offset, LINK.bits)
    yield flow(Table.ROUTE, priority, match(**asked), instructions(apply(dec_ttl(), chosen), _TO_NEXT_HOP))
    for number, way in enumerate(links):
        link = match(**asked, **LINK.is_(number))
        yield flow(Table.NEXT_HOP, priority, link, instructions(apply(way), onward))


def _exists(lens: Lens, hop: Hop) -> bool:
    return hop.address is None or lens.has_next_hop(hop.interface.network, hop.address)


def _dealt(ways: list[bytes | None], usable: list[bytes]) -> list[bytes]:
    """Yield every link's next hop: its own, or in place of one that is gone each of the others in turn."""
    return [way or usable[turn % len(usable)] for turn in range(LINKS_PER_HOP) for way in ways]


def _way(lens: Lens, hop: Hop, network: Network, largest_bytes: int) -> bytes:
    """The actions that take a packet into the hop's network."""
    next_hop = TO_DESTINATION[hop.interface.version] if hop.address is None else set_next_hop(hop.address)
    actions = next_hop + NETWORK.set(network.vni) + set_field("eth_src", mac_number(hop.interface.mac))
    mtu_bytes = lens.mtu_bytes(network)
    # Looking at the size costs the switch a second pass through the tables: only where it can matter.
    if mtu_bytes is not None and mtu_bytes < largest_bytes:
        actions += check_mtu(mtu_bytes)
    return actions
