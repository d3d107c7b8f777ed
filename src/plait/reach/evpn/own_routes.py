"""The routes that this host announces by BGP for its endpoints. Pure.

    endpoints --> the routes that are wanted --Ledger--> routes to announce to GoBGP, and to withdraw

The endpoint that announces a MAC last owns it (RFC 7432, 15). A route's sequence is set once, when it is
announced, from the routes of the previous owner (`Table.next_sequence`). A host that has lost a MAC withdraws
its route.

The cost of a comparison grows with the number of changes, not of routes: only routes that changed since the
last comparison are compared.
"""

from collections.abc import Iterable, Iterator, Mapping

import msgspec

from plait.model.checks import Invalid
from plait.model.entities import Endpoint
from plait.model.health import fault_kinds
from plait.model.health.faults import Fault
from plait.model.routing.routers import router_mac
from plait.reach.api import Place
from plait.reach.evpn.records import Attribute, decode_record, encode_record
from plait.reach.evpn.routes import (
    ENCAPSULATIONS,
    Distinguishers,
    FloodRoute,
    Key,
    MacRoute,
    PrefixRoute,
    Route,
    Segment,
)
from plait.reach.evpn.table import Spot, Table
from plait.reach.evpn.vteps import Vteps


class OwnRoutes:
    """This host's side. `endpoints` are what it announces, and `cut` those whose records don't fit."""

    def __init__(self, vtep: str) -> None:
        self.endpoints: dict[Place, Endpoint] = {}
        self.cut: dict[Place, Fault] = {}
        self.ledger = Ledger()
        self._vtep = vtep
        self._distinguishers = Distinguishers(vtep)
        self._places: dict[str, set[Place]] = {}
        self._yielded: set[Place] = set()
        self._changed: set[Place] = set()
        self._segments: Mapping[str, Segment] = {}
        self._placeless: set[Place] = set()

    def begin(self, router_id: str) -> None:
        """Begin with a newly connected daemon, whose routes are still unknown.

        `router_id`: its IPv4 address, for route distinguishers, which are too short for an IPv6 address.
        """
        self.ledger.begin()
        if ":" in self._vtep:
            self._distinguishers = Distinguishers(router_id)
            self._changed.update(self.endpoints)

    def announce(self, endpoints: Iterable[Endpoint]) -> None:
        for endpoint in endpoints:
            place = endpoint.network, endpoint.port
            if self.endpoints.get(place) != endpoint:
                self._forget(place)
                self.endpoints[place] = endpoint
                self._changed.add(place)
                self._places.setdefault(endpoint.mac, set()).add(place)

    def withdraw(self, endpoints: Iterable[Endpoint]) -> None:
        for endpoint in endpoints:
            self._forget((endpoint.network, endpoint.port))

    def places(self, endpoints: Iterable[Endpoint], segments: Mapping[str, Segment]) -> set[str]:
        """See `MacRoute.place`."""
        known = ((endpoint, segments.get(endpoint.network)) for endpoint in endpoints)
        return {self._mac_route(endpoint, segment).place for endpoint, segment in known if segment}

    def adopt(self, host: str) -> None:
        """Keep the endpoints that an earlier run of the agent announced, until they are withdrawn."""
        for route in [*self.ledger.announced.values()]:
            if isinstance(route, MacRoute) and route.record:
                try:
                    record = decode_record(route.record)
                except Invalid:
                    continue
                if record.host == host and (record.network, record.port) not in self.endpoints:
                    self.announce([record])

    def contest(
        self, table: Table, segments: Mapping[str, Segment], vteps: Vteps, spots: Iterable[Spot]
    ) -> bool:
        """Yield a MAC to a host that announced it after us, until that withdraws it or we announce it again.

        Return True if `spots` concern MACs of this host: GoBGP may now accept routes that it refused before.
        """
        places = {place for _, mac in spots for place in self._places.get(mac, ())}
        before = places & self._yielded
        for place in places:
            endpoint, segment = self.endpoints[place], segments.get(place[0])
            if segment is None:
                continue
            holders = table.endpoints(endpoint.network, segment, endpoint.mac, vteps)
            has_lost = bool(holders) and holders[0].port != endpoint.port
            if has_lost and self._mac_route(endpoint, segment).key in self.ledger.announced:
                self._yielded.add(place)
            elif not holders:
                self._yielded.discard(place)
        self._changed |= before ^ (places & self._yielded)
        return bool(places)

    def difference(self, segments: Mapping[str, Segment]) -> tuple[list[Route], list[Route]]:
        """Return the routes to announce to GoBGP, and those to withdraw.

        While the segment of an endpoint is not known, its routes are not known either, and none is withdrawn.
        """
        if segments is not self._segments:
            before, self._segments = self._segments, segments
            self._distinguishers.keep(
                vni for each in segments.values() for vni in (each.vni, *(to.vni for to in each.routed))
            )
            self._changed.update(
                place for place in self.endpoints if segments.get(place[0]) != before.get(place[0])
            )
        for place in self._changed:
            endpoint, segment = self.endpoints.get(place), segments.get(place[0])
            self.cut.pop(place, None)
            if endpoint is not None and segment is None:
                self._placeless.add(place)
                continue
            self._placeless.discard(place)
            self.ledger.want(place, self._routes(place, endpoint, segment) if endpoint and segment else {})
        self._changed.clear()
        announce, withdraw = self.ledger.difference()
        return announce, [] if self._placeless else withdraw

    def _forget(self, place: Place) -> None:
        endpoint = self.endpoints.pop(place, None)
        if endpoint is not None:
            places = self._places[endpoint.mac]
            places.discard(place)
            if not places:
                del self._places[endpoint.mac]
            self._changed.add(place)
        self._yielded.discard(place)

    def _routes(self, place: Place, endpoint: Endpoint, segment: Segment) -> dict[Key, Route]:
        """Return an endpoint's routes. One that has lost its MAC keeps its part in the network's flooding."""
        routes: list[Route] = [self._flood_route(segment)]
        if place not in self._yielded:
            record = encode_record(endpoint, len(segment.exports))
            if record.lacks or record.lost_names:
                self.cut[place] = _cut(endpoint, record)
            # Every route carries the record, because routes may arrive and be withdrawn one by one.
            of_mac = msgspec.structs.replace(self._mac_route(endpoint, segment), record=record.value)
            routes.append(of_mac)
            routes += (msgspec.structs.replace(of_mac, ip=ip) for ip in endpoint.ips)
            routes += self._prefix_routes(endpoint, segment)
        return {route.key: route for route in routes}

    def _mac_route(self, endpoint: Endpoint, segment: Segment) -> MacRoute:
        return MacRoute(
            rd=self._distinguishers.of(segment.vni),
            mac=endpoint.mac,
            vni=segment.vni,
            vtep=self._vtep,
            targets=segment.exports,
            encapsulation=ENCAPSULATIONS[segment.transport],
        )

    def _prefix_routes(self, endpoint: Endpoint, segment: Segment) -> Iterator[PrefixRoute]:
        """Return routes to addresses, not to subnets: a subnet is on many hosts, and none forwards on."""
        for subnet in segment.routed:
            for prefix in (prefix for ip in endpoint.ips for prefix in subnet.prefixes(ip)):
                yield PrefixRoute(
                    rd=self._distinguishers.of(subnet.vni),
                    prefix=prefix,
                    vni=subnet.vni,
                    vtep=self._vtep,
                    mac=router_mac(self._vtep),
                    targets=subnet.exports,
                )

    def _flood_route(self, segment: Segment) -> FloodRoute:
        return FloodRoute(
            rd=self._distinguishers.of(segment.vni),
            vni=segment.vni,
            vtep=self._vtep,
            targets=segment.exports,
            encapsulation=ENCAPSULATIONS[segment.transport],
        )


def _cut(endpoint: Endpoint, record: Attribute) -> Fault:
    names = [f"{len(lost)} of its names, such as {lost[0]!r}"] if (lost := record.lost_names) else []
    lacks = ", and ".join((*names, *(f"its field {field!r}" for field in record.lacks)))
    return fault_kinds.ANNOUNCEMENT_CUT(endpoint=(*endpoint.names, endpoint.port)[0], lacks=lacks)


class Ledger:
    """`announced`: the routes that GoBGP has.

    A route may be wanted for several places, such as that of their gateway.
    """

    def __init__(self) -> None:
        self.announced: dict[Key, Route] = {}
        self._wanted: dict[Key, dict[Place, Route]] = {}
        self._of_place: dict[Place, Mapping[Key, Route]] = {}
        self._unsettled: dict[Key, None] = {}

    def want(self, place: Place, routes: Mapping[Key, Route]) -> None:
        """Replace the wanted routes of `place`."""
        before = self._of_place.pop(place, {})
        if routes:
            self._of_place[place] = routes
        for key in (key for key in before if key not in routes):
            del self._wanted[key][place]
            if not self._wanted[key]:
                del self._wanted[key]
            self._unsettled[key] = None
        for key, route in routes.items():
            if before.get(key) != route:
                self._wanted.setdefault(key, {})[place] = route
                self._unsettled[key] = None

    def begin(self) -> None:
        """Begin with a newly connected daemon, whose routes are still unknown."""
        self.announced.clear()
        self._unsettled = dict.fromkeys(self._wanted)

    def received(self, route: Route) -> None:
        """Note that GoBGP has this route; the sequence of its MAC makes no difference."""
        if isinstance(route, MacRoute) and route.sequence:
            route = msgspec.structs.replace(route, sequence=0)
        self.announced[route.key] = route
        if self._find(route.key) != route:
            self._unsettled[route.key] = None

    def lost(self, key: Key) -> bool:
        """Note that GoBGP does not have the route. Return True if it had."""
        self._unsettled[key] = None
        return self.announced.pop(key, None) is not None

    def difference(self) -> tuple[list[Route], list[Route]]:
        """Return the routes to announce to GoBGP, and those to withdraw."""
        self._unsettled = {key: None for key in self._unsettled if self._find(key) != self.announced.get(key)}
        wanted = ((key, self._find(key)) for key in self._unsettled)
        announce = [route for _, route in wanted if route is not None]
        return announce, [self.announced[key] for key in self._unsettled if key not in self._wanted]

    def sent(self, announce: Iterable[Route], withdraw: Iterable[Route]) -> None:
        """Note that GoBGP has received these announcements and withdrawals."""
        for route in withdraw:
            self.announced.pop(route.key, None)
        for route in announce:
            self.received(route)

    def _find(self, key: Key) -> Route | None:
        """Return the route that was wanted last under `key`."""
        return next(reversed(self._wanted[key].values())) if key in self._wanted else None
