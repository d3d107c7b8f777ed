"""The received routes, indexed by network and MAC. Pure.

The owner of a MAC (RFC 7432, 15): a sticky route before others, then the highest sequence, then the lowest
VTEP. Plait hosts that announce the same port count as one here: the port's records decide between them
(`records.py`).
"""

import ipaddress
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence

import msgspec

from plait.model import codec
from plait.model.checks import Invalid
from plait.model.entities import Endpoint
from plait.reach.api import FOREIGN_PORT
from plait.reach.evpn.records import decode_record
from plait.reach.evpn.routes import (
    ENCAPSULATIONS,
    Key,
    MacRoute,
    PrefixRoute,
    Route,
    Segment,
    Targets,
    is_of_plait,
    routed,
)
from plait.reach.evpn.vteps import Vteps
from plait.reach.refusals import Refusals

Spot = tuple[str, str]
"""A route target and a MAC or a prefix: where something changed."""


class Table:
    """All routes by their keys. Methods that change routes return the changed spots.

    `refused`: routes that match an import target but can't be used here, with the reason.
    """

    def __init__(self, refusals: Refusals) -> None:
        self.refusals = refusals
        self.refused: dict[Key, str] = {}
        self._reported: dict[str, Targets] = {}
        """The targets of the routes that `refusals` reports, by their names there."""
        self._routes: dict[Key, Route] = {}
        self._macs: dict[str, dict[str, dict[Key, MacRoute]]] = {}
        self._vteps: dict[str, Counter[str]] = {}
        self._by_mac: dict[str, dict[Key, MacRoute]] = {}
        self._prefixes: dict[str, dict[str, dict[Key, PrefixRoute]]] = {}

    def __len__(self) -> int:
        return len(self._routes)

    def __iter__(self) -> Iterator[Route]:
        return iter(self._routes.values())

    def get(self, key: Key) -> Route | None:
        return self._routes.get(key)

    def put(self, route: Route) -> set[Spot]:
        if self._routes.get(route.key) == route:
            return set()
        spots = self.remove(route.key)
        self._routes[route.key] = route
        if (to_routers := routed(route)) is not None:
            for target in route.targets:
                of_target = self._prefixes.setdefault(target, {})
                of_target.setdefault(to_routers.prefix, {})[route.key] = to_routers
                spots.add((target, to_routers.prefix))
        if isinstance(route, MacRoute):
            self._by_mac.setdefault(route.mac, {})[route.key] = route
            for target in route.targets:
                self._macs.setdefault(target, {}).setdefault(route.mac, {})[route.key] = route
                self._vteps.setdefault(target, Counter())[route.vtep] += 1
                spots.add((target, route.mac))
        return spots

    def refuse(self, route: Route, reason: str) -> None:
        """Note a refused route; it counts once until it is replaced or withdrawn."""
        if route.key not in self.refused:
            self.refused[route.key] = reason
            self.refusals.log(route_name(route.key), reason)
        self._report(route_name(route.key), route, reason)

    def accept(self, key: Key) -> None:
        """Note that a route is usable, or withdrawn."""
        if self.refused.pop(key, None) is not None:
            self._forget(route_name(key))

    def report_only(self, targets: Targets) -> None:
        """Stop reporting the refused routes that have none of the `targets`, which this host imports."""
        for name in [name for name, own in self._reported.items() if targets.isdisjoint(own)]:
            self._forget(name)

    def _report(self, name: str, route: Route, reason: str) -> None:
        self._reported[name] = route.targets
        self.refusals.report(name, reason)

    def _forget(self, name: str) -> None:
        self._reported.pop(name, None)
        self.refusals.forget(name)

    def remove(self, key: Key) -> set[Spot]:
        self.accept(key)
        if self._reported:
            self._forget(f"the record in {route_name(key)}")
        route = self._routes.pop(key, None)
        spots = set() if route is None else self._remove_prefix(route)
        if not isinstance(route, MacRoute):
            return spots
        del self._by_mac[route.mac][key]
        if not self._by_mac[route.mac]:
            del self._by_mac[route.mac]
        for target in route.targets:
            macs = self._macs[target]
            del macs[route.mac][key]
            if not macs[route.mac]:
                del macs[route.mac]
            vteps = self._vteps[target]
            vteps[route.vtep] -= 1
            if not vteps[route.vtep]:
                del vteps[route.vtep]
            if not macs:
                del self._macs[target], self._vteps[target]
        return spots | {(target, route.mac) for target in route.targets}

    def _remove_prefix(self, route: Route) -> set[Spot]:
        to_routers = routed(route)
        if to_routers is None:
            return set()
        self.accept(to_routers.key)
        for target in route.targets:
            prefixes = self._prefixes[target]
            del prefixes[to_routers.prefix][route.key]
            if not prefixes[to_routers.prefix]:
                del prefixes[to_routers.prefix]
            if not prefixes:
                del self._prefixes[target]
        return {(target, to_routers.prefix) for target in route.targets}

    def prefixes(self, targets: Targets) -> set[str]:
        """All prefixes that are announced to routers with one of `targets`."""
        return {prefix for target in targets for prefix in self._prefixes.get(target, ())}

    def ways(self, targets: Targets, prefix: str) -> list[PrefixRoute]:
        """Return the routes to a prefix that have one of `targets`."""
        return [way for target in targets for way in self._prefixes.get(target, {}).get(prefix, {}).values()]

    def macs(self, targets: Targets) -> set[str]:
        """Return the MACs that are announced with one of `targets`."""
        return {mac for target in targets for mac in self._macs.get(target, ())}

    def vteps(self, targets: Targets) -> frozenset[str]:
        """Return the VTEPs that announce a MAC with one of `targets`."""
        return frozenset(vtep for target in targets for vtep in self._vteps.get(target, ()))

    def of_mac(self, mac: str) -> Iterable[MacRoute]:
        """Return the routes of a MAC, in all networks."""
        return self._by_mac.get(mac, {}).values()

    def next_sequence(self, mac: str, vtep: str) -> int:
        """Return the sequence by which `vtep` takes over `mac` from any owner (RFC 7432, 15).

        GoBGP refuses a sequence lower than the highest that it has received, in any network: so all networks
        count.
        """
        return max((route.sequence + (route.vtep != vtep) for route in self.of_mac(mac)), default=0)

    def endpoints(self, network: str, segment: Segment, mac: str, vteps: Vteps) -> tuple[Endpoint, ...]:
        """Return the owner of `mac` in `network`: one port, on one host or, while it moves, on several."""
        found = {
            route.key: route
            for target in segment.imports
            for route in self._macs.get(target, {}).get(mac, {}).values()
            if self._fits(route, network, segment)
        }
        by_vtep: dict[str, list[MacRoute]] = {}
        for route in found.values():
            by_vtep.setdefault(route.vtep, []).append(route)
        claims: dict[str, list[Endpoint]] = {}
        ranks: dict[str, tuple[bool, int, int]] = {}
        for vtep, routes in by_vtep.items():
            record = self._record(network, routes)
            claimant = vtep if record is None else record.port
            endpoint = record or _without_record(network, segment, routes)
            endpoint = msgspec.structs.replace(endpoint, host=vteps.name(vtep))
            claims.setdefault(claimant, []).append(endpoint)
            rank = max((route.is_sticky, route.sequence, _lowest_first(vtep)) for route in routes)
            ranks[claimant] = max(rank, ranks.get(claimant, rank))
        return tuple(claims[max(ranks, key=ranks.__getitem__)]) if claims else ()

    def _fits(self, route: MacRoute, network: str, segment: Segment) -> bool:
        """Whether packets could be exchanged: both ends have to use one VNI and one kind of tunnel."""
        if route.vni != segment.vni:
            reason = f"it has VNI {route.vni}, the network of its route target {segment.vni}: use the same"
        elif route.encapsulation != ENCAPSULATIONS[segment.transport]:
            reason = f"its tunnels are of type {route.encapsulation}, the network's are {segment.transport}"
        elif segment.named.isdisjoint(route.targets) and _is_of_other_cluster(route, network, segment):
            reason = (
                "it is another cluster's, with an equal VNI: run 'plait network share' or 'unshare' on both"
            )
        else:
            self.accept(route.key)
            return True
        self.refuse(route, reason)
        return False

    def _record(self, network: str, routes: Iterable[MacRoute]) -> Endpoint | None:
        """Return the record that a host of this cluster attaches to its endpoint's routes.

        While the routes' records differ, the one in the route of the MAC alone counts.
        """
        for route in sorted(routes, key=lambda route: route.ip):
            if route.record:
                try:
                    record = decode_record(route.record)
                except Invalid as error:
                    self.refusals.log(f"record in route {route.rd} {route.mac}", str(error))
                    self._report(f"the record in {route_name(route.key)}", route, str(error))
                    continue
                if (record.network, record.mac) == (network, route.mac):
                    return record
        return None


def route_name(key: Key) -> str:
    """Return the name of a route in logs and reports."""
    _, rd, _, mac, address = key
    return " ".join(filter(None, ("route", rd, mac, address)))


def _is_of_other_cluster(route: MacRoute, network: str, segment: Segment) -> bool:
    if segment.private in route.targets:
        return False
    if not route.record:
        return is_of_plait(route)
    try:  # The record decides if the route has lost its private target.
        return codec.decode(Endpoint, route.record).network != network
    except Invalid:
        return False  # `Table._record` reports it.


def _without_record(network: str, segment: Segment, routes: Sequence[MacRoute]) -> Endpoint:
    mac = routes[0].mac
    return Endpoint(
        network=network,
        port=f"{FOREIGN_PORT}{segment.vni}-{mac.replace(':', '')}",
        mac=mac,
        host="",
        ips=tuple(sorted(route.ip for route in routes if route.ip)),
        sequence=max(route.sequence for route in routes),
    )


def _lowest_first(vtep: str) -> int:
    return -int(ipaddress.ip_address(vtep))
