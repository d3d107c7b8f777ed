"""The routers, networks and services that a host has to follow, derived from those it knows so far. Pure.

    own networks --on them--> near routers --peerings--> joined routers
                              near routers --static routes--> routers that these routes pass, and so on
                              near routers --gateways--> external networks
    topology --> joined networks --> services
    uplinks --> external networks --published ports--> their target networks and services
    published services with backends by address --> the routers on their networks, and what these join
    own routers (this is their gateway host) --> the routers behind them, the networks that they serve, and
                                                 the services there, whose backends outside it checks
    features --> the networks that they send packets to

A newly read object may make others necessary: read what is needed, and repeat until nothing changes.

Rule 1: a router is needed if it routes packets of own networks, or if such a router depends on its record.
Rule 2: if a route's next hop is an address, the network of that address is needed: a router may have it.
"""

from collections.abc import Callable, Collection, Iterable, Iterator
from typing import NamedTuple

import msgspec

from plait.model.routing.external import AT_FLOATING
from plait.model.routing.routers import Peering, Router, StaticRoute
from plait.model.routing.topology import Span, span
from plait.model.services import Backend, Service
from plait.model.underlay.collectors import Collector
from plait.model.view.hooks import FEATURE_VIEW
from plait.model.view.records import Arrival
from plait.model.view.view import View

_EVERYTHING = (Span(4, 0, 0), Span(6, 0, 0))


class RouterAddress(NamedTuple):
    """A router's address on a network; None if it is unknown."""

    router: str
    address: str | None


class Needs(msgspec.Struct, frozen=True):
    """The ids of the objects that a host needs.

    `joined` are the networks that local endpoints can exchange packets with, that are published at this host,
    whose egress passes through it, or that a feature sends packets to. `networks` are those and a few more.
    """

    routers: frozenset[str]
    joined: frozenset[str]
    networks: frozenset[str]
    services: frozenset[str]


def needs(
    view: View,
    places: Callable[[str], Iterable[RouterAddress]],
    services: Callable[[str], Iterable[str]] = lambda _: (),
    external: Iterable[str] = (),
    gateways: Iterable[str] = (),
) -> Needs:
    """Return what this host needs, as far as the view shows it.

    `places` are the routers on a network, `services` the ids of those there; `external` the external networks
    that this host has an uplink to, `gateways` the routers that it is a gateway host of.
    """
    gateways = frozenset(gateways)
    routed = routing_needs(view, places)
    behind = routers_behind(view, places, gateways)
    routers = routed.routers | behind.routers
    outside = frozenset(external) | _gateways(view, routers)
    published, targets = _published(view, outside)
    routing = _routing_of(view, places, _with_addresses(view, published))
    wanted = published.union(*(services(network) for network in routed.joined | behind.joined))
    backends = _backends(view, published)
    joined = routed.joined.union(
        targets, backends, routing.joined, behind.joined, *(each.networks(view) for each in FEATURE_VIEW)
    )
    networks = joined | routed.networks | routing.networks | behind.networks | outside
    return Needs(routers | routing.routers, joined, networks, wanted)


def routing_needs(view: View, places: Callable[[str], Iterable[RouterAddress]]) -> Needs:
    """Return the routers that the packets of own ports may pass, and the networks that they lead to."""
    expected = (each.port.network for each in view.all(Arrival))
    return _routing_of(view, places, frozenset(view.sets("ports of network")).union(expected))


def _routing_of(view: View, places: Callable[[str], Iterable[RouterAddress]], own: frozenset[str]) -> Needs:
    search = _Search(view, places)
    for network in own:
        for place in places(network):
            search.lead_through(place.router, _EVERYTHING)
    joined = own.union(*(view.topology.joined(network) for network in own))
    networks = joined | search.networks | _gateways(view, search.routers)
    return Needs(frozenset(search.routers), joined, networks, frozenset())


def routers_behind(
    view: View, places: Callable[[str], Iterable[RouterAddress]], gateways: Collection[str]
) -> Needs:
    """Return the routers that may use the gateways of these routers, and the networks that do."""
    search = _Search(view, places)
    reached = {each.router for id in gateways for each in view.topology.answers_for(id)}
    for router in reached.union(gateways):
        search.lead_through(router, _EVERYTHING)
    served = frozenset(each.network for id in gateways for each in view.topology.served_by(id))
    return Needs(frozenset(search.routers), served, served | search.networks, frozenset())


def _gateways(view: View, routers: Iterable[str]) -> frozenset[str]:
    """Return the external networks that the routers have gateways on."""
    known = (view.get(Router, id) for id in routers)
    return frozenset(each.gateway.network for each in known if each is not None and each.gateway is not None)


def _published(view: View, networks: Iterable[str]) -> tuple[frozenset[str], frozenset[str]]:
    """Return the ids of the services and networks that the published ports of these networks forward to."""
    wanted = frozenset(networks)
    leads = {(kind, target) for network, kind, target in published_here(view) if network in wanted}
    services = frozenset(target for kind, target in leads if kind == "service")
    return services, frozenset(target for kind, target in leads if kind == "network")


def published_here(view: View, *, by_floating: bool = True) -> Iterator[tuple[str, str, str]]:
    """Yield each target of this host's published ports once: (external network, kind, id).

    The kind is "service" or "network". `by_floating`: also the targets of floating IPs, which this host may
    come to hold.
    """
    for each in view.sets("lead in"):
        network, holder, kind, target = each.split("/")
        if holder in ("*", view.host) or (by_floating and holder.startswith(AT_FLOATING)):
            yield network, kind, target


def _backends(view: View, services: Iterable[str]) -> frozenset[str]:
    """The networks of the backends of services."""
    members = (each for id in services for each in view.members("backends", id).values())
    return frozenset(each.network for each in members if isinstance(each, Backend) and each.network)


def _with_addresses(view: View, services: Iterable[str]) -> frozenset[str]:
    """The networks of those services that have a backend by address."""
    return frozenset(
        service.network
        for id in services
        if (service := view.get(Service, id)) is not None
        if any(isinstance(each, Backend) and not each.port for each in view.members("backends", id).values())
    )


class _Search:
    """Routers found so far, and the networks of their next hops."""

    def __init__(self, view: View, places: Callable[[str], Iterable[RouterAddress]]) -> None:
        self._view = view
        self._places = places
        self._seen: set[tuple[str, Span]] = set()
        self.routers: set[str] = set()
        self.networks: set[str] = set()

    def lead_through(self, router: str, spans: Iterable[Span]) -> None:
        """Find the further routers that packets for `spans` pass after `router`."""
        waiting = [(router, within) for within in spans]
        while waiting:
            at, within = waiting.pop()
            if (at, within) in self._seen:
                continue
            self._seen.add((at, within))
            self.routers.add(at)
            peers = self._peers(at)
            self.routers |= peers
            known = self._view.get(Router, at)
            for static in known.routes if known is not None else ():
                mine = span(static.destination)
                if mine.overlaps(within):
                    waiting += ((other, mine.narrower(within)) for other in self._next(at, static, peers))

    def _peers(self, router: str) -> set[str]:
        """Return the routers that it asked to be joined to, whether they agree or not."""
        members = self._view.members("peerings", router).values()
        return {peering.peer for peering in members if isinstance(peering, Peering)}

    def _next(self, router: str, static: StaticRoute, peers: set[str]) -> Iterable[str]:
        """Return the routers that a static route forwards to."""
        if static.router is not None:
            return [static.router] if static.router in peers else []
        if len(static.next_hops) != 1:
            return []
        (address,) = static.next_hops
        hop = span(address)
        for interface in self._view.topology.interfaces(router):
            if span(interface.prefix).covers(hop):
                self.networks.add(interface.network)
                others = self._places(interface.network)
                return [place.router for place in others if place.address == address]
        return []


def collectors(view: View) -> set[Collector]:
    """Return the collectors that this host sends copies to."""
    return {collector for each in FEATURE_VIEW for collector in each.collectors(view)}
