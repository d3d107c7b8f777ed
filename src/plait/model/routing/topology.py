"""The topology that routers, their interfaces and their peerings form. Pure.

    routes    of a router: prefix -> its destination subnets. Routes through other routers are followed
              to the end, so that a packet is routed once, on the sender's host
    joined    networks whose endpoints can reach each other by routers
    domain    one name for each set of joined networks: within it an address means one endpoint

Rule 1: two routers are joined when each requests it; each then reaches the other's subnets, and no further.
Rule 2: a static route through another router covers the parts of its prefix that the other has routes for.
The rest leaves by the other's gateway, if it has one.
Rule 3: longest prefix first; of equal prefixes own subnets, then static routes, then those of joined routers.
"""

from collections.abc import Container, Iterable, Iterator, Mapping
from typing import NamedTuple

import msgspec

from plait.model import checks
from plait.model.recent import memo
from plait.model.routing.routers import Peering, Router, RouterInterface, StaticRoute


class Hop(msgspec.Struct, frozen=True, gc=False):
    """A next hop: `address` on the subnet of `interface`; None: the packet's own destination."""

    interface: RouterInterface
    address: str | None = None


class Route(msgspec.Struct, frozen=True, gc=False):
    """A route of a router: packets for `prefix` go to one of `hops` (several: ECMP).

    Without hops they leave by the gateway of the other router `out_by`, or go nowhere.
    """

    prefix: str
    hops: tuple[Hop, ...]
    out_by: str | None = None

    @property
    def bits(self) -> int:
        """The prefix's length."""
        return span(self.prefix).bits


class Span(NamedTuple):
    """A prefix as numbers."""

    version: int
    first: int
    bits: int

    def covers(self, other: "Span") -> bool:
        """Whether this span contains all addresses of `other`."""
        shift = (32 if self.version == 4 else 128) - self.bits
        return (
            self.version == other.version
            and self.bits <= other.bits
            and self.first >> shift == other.first >> shift
        )

    def overlaps(self, other: "Span") -> bool:
        return self.covers(other) or other.covers(self)

    def narrower(self, other: "Span") -> "Span":
        """Return the inner one of two overlapping spans."""
        return self if self.bits >= other.bits else other


@memo(65536)
def span(prefix: str) -> Span:
    """A prefix, or an address, as numbers."""
    network = checks.prefix(prefix)
    return Span(network.version, int(network.network_address), network.prefixlen)


def host_prefix(address: str) -> str:
    """Return the prefix that is this address alone."""
    return f"{address}/128" if ":" in address else f"{address}/32"


_EVERYTHING = (Span(4, 0, 0), Span(6, 0, 0))
_Path = tuple[tuple[str, Span], ...]
"""The routers that a packet has passed, each with the prefix of the route that it took there."""
_Loops = list[tuple[str, ...]]


def _knows_better(known: Iterable[Span], mine: Span, narrow: Span) -> bool:
    """Return whether a longer prefix than `mine` covers all of `narrow`."""
    return any(other.bits > mine.bits and other.covers(narrow) for other in known)


class Topology:
    """The routes, joined networks and domains of a set of routers. Every result is computed once."""

    def __init__(
        self,
        routers: Mapping[str, Router],
        interfaces: Iterable[RouterInterface],
        peerings: Iterable[Peering],
    ) -> None:
        self.routers = routers
        self._of_router: dict[str, list[RouterInterface]] = {}
        self._of_network: dict[str, list[RouterInterface]] = {}
        for interface in sorted(interfaces, key=lambda each: each.id):
            self._of_router.setdefault(interface.router, []).append(interface)
            self._of_network.setdefault(interface.network, []).append(interface)
        self._requests = requests = {(peering.router, peering.peer) for peering in peerings}
        self._peers: dict[str, list[str]] = {}
        for router, peer in sorted(requests):
            if (peer, router) in requests:
                self._peers.setdefault(router, []).append(peer)
        self._routes: dict[str, tuple[Route, ...]] = {}
        self._answered: dict[str, tuple[RouterInterface, ...]] = {}
        self._served: dict[str, tuple[RouterInterface, ...]] = {}
        self._exits: dict[tuple[str, int], set[str]] = {}
        self._joined = self._join()
        self._alike: dict[frozenset[str], list[str]] = {}
        for network in sorted(self._joined):
            self._alike.setdefault(self._joined[network], []).append(network)

    @classmethod
    def in_force(
        cls,
        routers: Mapping[str, Router],
        interfaces: Iterable[RouterInterface],
        peerings: Iterable[Peering],
    ) -> "Topology":
        """Return the topology without the routers that are disabled."""
        disabled = {id for id, router in routers.items() if not router.enabled}
        return cls(
            {id: router for id, router in routers.items() if id not in disabled},
            (each for each in interfaces if each.router not in disabled),
            (each for each in peerings if each.router not in disabled),
        )

    def peers(self, router: str) -> tuple[str, ...]:
        """Return the routers that it is joined to, because both sides request it."""
        return tuple(self._peers.get(router, ()))

    def one_sided(self) -> Iterator[tuple[str, str]]:
        """Yield (router, peer) for each request without one from the peer: these are not joined."""
        return ((one, other) for one, other in self._requests if (other, one) not in self._requests)

    def interfaces(self, router: str) -> tuple[RouterInterface, ...]:
        """Return the router's own interfaces."""
        return tuple(self._of_router.get(router, ()))

    def interfaces_on(self, network: str) -> tuple[RouterInterface, ...]:
        """Return the interfaces of all routers on a network."""
        return tuple(self._of_network.get(network, ()))

    def routes(self, router: str) -> tuple[Route, ...]:
        """Return the router's routes, one for each prefix."""
        if router not in self._routes:
            routes: dict[str, Route] = {}
            for everything in _EVERYTHING:
                found = self._resolve(router, (), everything, [])
                routes |= {prefix: each for prefix, each in found.items() if everything.covers(span(prefix))}
            self._routes[router] = tuple(routes.values())
        return self._routes[router]

    def answers_for(self, router: str) -> tuple[RouterInterface, ...]:
        """Return the interfaces that the router answers for: its own, and those where its routes end."""
        if router not in self._answered:
            interfaces = {each.id: each for each in self.interfaces(router)}
            for route in self.routes(router):
                for hop in route.hops:
                    interfaces[hop.interface.id] = hop.interface
            self._answered[router] = tuple(interfaces[id] for id in sorted(interfaces))
        return self._answered[router]

    def served_by(self, router: str) -> tuple[RouterInterface, ...]:
        """Return the interfaces whose subnets use the router's gateway.

        These are its own, and those of other routers with a route out by it, if it has a route back.
        """
        if router not in self._served:
            known = self.routers.get(router)
            reached = () if known is None or known.gateway is None else self.answers_for(router)
            self._served[router] = tuple(
                each for each in reached if each.router == router or router in self._out_by(each)
            )
        return self._served[router]

    def routed_out(self, network: str) -> tuple[tuple[RouterInterface, str], ...]:
        """Return each interface on a network that another router's gateway serves, with that router."""
        return tuple(
            (each, other)
            for each in self.interfaces_on(network)
            for other in sorted(self._out_by(each))
            if each in self.served_by(other)
        )

    def _out_by(self, interface: RouterInterface) -> set[str]:
        router, version = key = interface.router, interface.version
        if key not in self._exits:
            self._exits[key] = {
                route.out_by
                for route in self.routes(router)
                if route.out_by and span(route.prefix).version == version
            }
        return self._exits[key]

    def joined(self, network: str) -> frozenset[str]:
        """Return the network itself, and all networks that exchange packets with it through routers."""
        return self._joined.get(network) or frozenset((network,))

    def domain(self, network: str, known: Container[str] | None = None) -> str:
        """Return the first of the networks that are joined to the same ones: it names that set.

        With `known`, return the first that `known` contains, or `network` if it contains none.
        """
        alike = self._alike.get(self.joined(network), ())
        return next((each for each in alike if known is None or each in known), network)

    # -- configurations that are refused

    def overlap(self, router: str) -> tuple[RouterInterface, RouterInterface] | None:
        """Return two subnets that the router reaches directly and that share addresses, if any do."""
        reached = list(self.interfaces(router))
        for peer in self.peers(router):
            reached.extend(self.interfaces(peer))
        seen: list[tuple[Span, RouterInterface]] = []
        for interface in sorted(reached, key=lambda each: span(each.prefix)):
            mine = span(interface.prefix)
            # The subnets are sorted, so only the last open one can cover this one, and equal ones are
            # adjacent.
            while seen and not seen[-1][0].covers(mine):
                seen.pop()
            if seen:
                return seen[-1][1], interface
            seen.append((mine, interface))
        return None

    def loop(self, router: str) -> tuple[str, ...] | None:
        """Return the routers of a routing loop that begins at `router`; None if there is none."""
        loops: _Loops = []
        for everything in _EVERYTHING:
            self._resolve(router, (), everything, loops)
        return loops[0] if loops else None

    # -- computing routes

    def _resolve(self, router: str, path: _Path, within: Span, loops: _Loops) -> dict[str, Route]:
        """Return the routes of `router` that overlap `within`; `path` is a packet's path to this router."""
        routes = {each.prefix: Route(each.prefix, (Hop(each),)) for each in self.interfaces(router)}
        known = self._known(router)
        for static in self._statics(router):
            mine = span(static.destination)
            asked = mine.narrower(within)
            # A longer prefix of this router wins, so the next router is not asked.
            if not mine.overlaps(within) or _knows_better(known, mine, asked):
                continue
            for route in self._follow(router, static, (*path, (router, mine)), asked, loops):
                if not _knows_better(known, mine, span(route.prefix)):
                    routes.setdefault(route.prefix, route)
        for each in self._of_peers(router):
            routes.setdefault(each.prefix, Route(each.prefix, (Hop(each),)))
        return routes

    def _statics(self, router: str) -> Iterator[StaticRoute]:
        """Yield the static routes in effect: through a joined router, or by a next hop on an own subnet.

        An own subnet takes precedence over a static route with the same prefix.
        """
        peers, own = self.peers(router), [span(each.prefix) for each in self.interfaces(router)]
        for static in self.routers[router].routes if router in self.routers else ():
            if span(static.destination) in own:
                continue
            hops = [span(address) for address in static.next_hops]
            if static.router in peers or any(prefix.covers(hop) for hop in hops for prefix in own):
                yield static

    def _of_peers(self, router: str) -> Iterator[RouterInterface]:
        for peer in self.peers(router):
            yield from self.interfaces(peer)

    def _known(self, router: str) -> list[Span]:
        """Return every prefix that the router itself has a route for."""
        prefixes = [each.prefix for each in self.interfaces(router)]
        prefixes += [each.destination for each in self._statics(router)]
        prefixes += [each.prefix for each in self._of_peers(router)]
        return [span(prefix) for prefix in prefixes]

    def _follow(
        self, router: str, static: StaticRoute, path: _Path, within: Span, loops: _Loops
    ) -> Iterator[Route]:
        """Yield the routes that a static route resolves to, at the subnets where it ends."""
        if static.router is not None:
            yield from self._by_way_of(static.router, static, path, within, loops)
            return
        hops: list[Hop] = []
        for address in static.next_hops:
            asked = span(address)
            own = next((each for each in self.interfaces(router) if span(each.prefix).covers(asked)), None)
            if own is None:
                continue
            other = next((each for each in self.interfaces_on(own.network) if each.address == address), None)
            if other is None:
                hops.append(Hop(own, address))
            elif len(static.next_hops) == 1:
                yield from self._by_way_of(other.router, static, path, within, loops)
        if hops:
            yield Route(static.destination, tuple(hops))

    def _by_way_of(
        self, other: str, static: StaticRoute, path: _Path, within: Span, loops: _Loops
    ) -> Iterator[Route]:
        came_by = dict(path)
        if other in came_by:
            if not _knows_better(self._known(other), came_by[other], within):
                loops.append((*came_by, other))
            yield Route(static.destination, ())
            return
        wanted = span(static.destination)
        has_gateway = other in self.routers and self.routers[other].gateway is not None
        rest, covering = Route(static.destination, (), other if has_gateway else None), -1
        for route in self._resolve(other, path, within, loops).values():
            theirs = span(route.prefix)
            if wanted.covers(theirs):
                yield route
            elif theirs.covers(wanted) and theirs.bits > covering:
                rest, covering = Route(static.destination, route.hops, route.out_by), theirs.bits
        yield rest

    def _join(self) -> dict[str, frozenset[str]]:
        """Return `joined` of each network. Equal sets are one object, so they are built and hashed once."""
        parts: dict[str, set[frozenset[str]]] = {}
        for router, interfaces in self._of_router.items():
            reached = frozenset(hop.interface.network for route in self.routes(router) for hop in route.hops)
            own = frozenset(interface.network for interface in interfaces)
            for network in own:
                parts.setdefault(network, set()).add(reached)
            for network in reached - own if own <= reached else reached:
                parts.setdefault(network, set()).add(own)
        unions = {key: frozenset[str]().union(*key) for key in set(map(frozenset, parts.values()))}
        distinct = {union: union for union in unions.values()}
        unions = {key: distinct[union] for key, union in unions.items()}
        joined = {network: unions[frozenset(sets)] for network, sets in parts.items()}
        return {network: of if network in of else of | {network} for network, of in joined.items()}
