"""The static routes of a router, as far as Plait can follow them. Pure."""

from collections.abc import Iterable
from typing import NamedTuple

from plait.intent.routing.routes import MAX_ROUTES
from plait.model import checks
from plait.model.checks import Invalid, IPNetwork
from plait.model.routing.routers import MAX_NEXT_HOPS, StaticRoute
from plait_neutron.sync.kind import Row


class Links(NamedTuple):
    """A router's internal and external prefixes, its `own` addresses, and those of other `routers`."""

    inside: tuple[IPNetwork, ...]
    outside: tuple[IPNetwork, ...]
    own: frozenset[str]
    routers: frozenset[str]


class Shadowed(Invalid):
    """A route's destination is one of the router's own subnets, whose connected route wins."""


class Routes(NamedTuple):
    """One route for each destination; `left_out`: the reason, by destination and next hop."""

    followed: frozenset[StaticRoute]
    left_out: dict[tuple[str, str], Invalid]


def routes_of(rows: Iterable[Row], links: Links) -> Routes:
    """Sort Neutron's routes, which have one next hop each."""
    hops: dict[str, list[str]] = {}
    left_out: dict[tuple[str, str], Invalid] = {}
    asked = {(str(checks.prefix(each["destination"])), str(checks.ip(each["nexthop"]))) for each in rows}
    # Next hops that can share the load have priority.
    for destination, hop in sorted(asked, key=lambda each: (_is_alone(each[1], links), each)):
        try:
            _check_hop(destination, hop, links)
            if destination in hops:
                _check_sharing(hops[destination], hop, links)
            elif len(hops) == MAX_ROUTES:
                raise Invalid(f"a router has at most {MAX_ROUTES} routes: remove some")
        except Invalid as error:
            left_out[destination, hop] = error
        else:
            hops.setdefault(destination, []).append(hop)
    return Routes(frozenset(StaticRoute(to, tuple(each)) for to, each in hops.items()), left_out)


def _is_alone(hop: str, links: Links) -> bool:
    """Whether a next hop can't share a route with others: it is outside, or another router."""
    return hop in links.routers or not any(checks.ip(hop) in each for each in links.inside)


def _check_hop(destination: str, hop: str, links: Links) -> None:
    """Raises Invalid if Plait can't send packets for a destination to a next hop."""
    StaticRoute(destination, (hop,))
    prefix, address = checks.prefix(destination), checks.ip(hop)
    link = next((each for each in (*links.inside, *links.outside) if address in each), None)
    if link is None:
        raise Invalid(f"the router is on no subnet with {hop}: remove the route")
    if prefix in links.inside or (prefix in links.outside and link in links.outside):
        raise Shadowed(f"the router is on {prefix} itself: choose another prefix, or a longer one")
    ends = (link.network_address, link.broadcast_address) if link.version == 4 and link.prefixlen < 31 else ()
    if hop in links.own or address in ends:
        raise Invalid(f"{hop} is not the address of a neighbour: choose another next hop")


def _check_sharing(others: list[str], hop: str, links: Links) -> None:
    """Raises Invalid if a next hop can't be added to those of a route."""
    if _is_alone(hop, links):
        raise Invalid(
            f"next hop {hop} is external or another router, so it can't share the load with {others[0]}: "
            "keep one of the two"
        )
    if len(others) == MAX_NEXT_HOPS:
        raise Invalid(f"a route has at most {MAX_NEXT_HOPS} next hops: remove some")
