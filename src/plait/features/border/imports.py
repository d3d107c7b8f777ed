"""The foreign VTEPs, MACs and prefixes that follow from BGP's routes. Pure.

Rule 1: a route of this cluster is never foreign, whatever is known of its host.
Rule 2: another cluster's route counts only by a target that the segment's owner has named.
Rule 3: nothing is removed for the lack of a route until all neighbours have sent theirs.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from ipaddress import IPv4Network, ip_address
from typing import NamedTuple

from msgspec.structs import replace

from plait.features.border.model import is_routable
from plait.model.border import Foreign, ForeignMac, ForeignPrefix, ForeignVtep
from plait.model.entities import Transport
from plait.model.routers import MAX_NEXT_HOPS
from plait.reach.evpn.routes import (
    ENCAPSULATIONS,
    FloodRoute,
    Key,
    MacRoute,
    PrefixRoute,
    Route,
    Segment,
    is_of_plait,
    public_targets,
    routed,
)

MAX_WITHDRAWN = 1024
"""The withdrawn MACs whose last place a host remembers."""


class Underlay(NamedTuple):
    """This host's address at the border, the addresses of the cluster's hosts, and its mesh."""

    vtep: str
    members: Collection[str] = ()
    mesh: IPv4Network | None = None


class Refusal(NamedTuple):
    """A route that seems meant for a segment and is not used."""

    segment: str
    vtep: str
    reason: str


class Imports:
    """The `records` that `routes` give the shared `networks` and `routers`, and the `refused` routes."""

    def __init__(
        self,
        routes: Iterable[Route],
        networks: Mapping[str, Segment],
        routers: Mapping[str, Segment],
        underlay: Underlay,
    ) -> None:
        self.records: list[Foreign] = []
        self.refused: dict[Key, Refusal] = {}
        self._underlay = underlay
        self._segments = {id: segment for id, segment in {**networks, **routers}.items() if segment.is_open}
        own_targets = {segment.private for segment in (*networks.values(), *routers.values())}
        foreign = [route for route in routes if own_targets.isdisjoint(route.targets)]
        self._of_plait = {route.vtep for route in foreign if is_of_plait(route)}
        bridged = [(route.key, route) for route in foreign if not isinstance(route, PrefixRoute)]
        prefixes = [(route.key, prefix) for route in foreign if (prefix := routed(route))]
        for id in self._segments:
            usable = self._usable(id, prefixes if id in routers else bridged)
            self.records += (*_vteps(id, usable), *_macs(id, usable), *_prefixes(id, usable))

    def _usable(self, id: str, routes: Iterable[tuple[Key, Route]]) -> list[Route]:
        segment, usable = self._segments[id], []
        mistargeted: dict[Key, Refusal] = {}
        for key, route in routes:
            if route.vtep == self._underlay.vtep or route.vtep in self._underlay.members:
                continue
            wanted = segment.named if route.vtep in self._of_plait else segment.imports
            if wanted.isdisjoint(route.targets):
                if route.vni == segment.vni:
                    theirs, ours = (
                        ", ".join(public_targets(targets)[:4]) for targets in (route.targets, wanted)
                    )
                    reason = f"its route target is {theirs or 'missing'}, not {ours}"
                    mistargeted[key] = Refusal(id, route.vtep, reason)
            elif reason := self._objection(route, segment):
                self.refused[key] = Refusal(id, route.vtep, reason)
            else:
                usable.append(route)
        if not usable:  # Otherwise the target is right, and the equal VNI is a coincidence.
            self.refused = mistargeted | self.refused
        return usable

    def _objection(self, route: Route, segment: Segment) -> str:
        vtep, _, mesh = self._underlay
        if route.vni != segment.vni:
            return f"its VNI is {route.vni}, not {segment.vni}"
        if route.encapsulation != ENCAPSULATIONS[Transport.VXLAN]:
            return f"its tunnels are of type {route.encapsulation}, not VXLAN"
        if (":" in route.vtep) != (":" in vtep) or not is_routable(route.vtep):
            return f"its VTEP can't be reached from {vtep}"
        if mesh is not None and ip_address(route.vtep) in mesh:
            return f"its VTEP lies in this cluster's mesh {mesh}"
        if isinstance(route, PrefixRoute) and not route.mac:
            return "it names no router's MAC"
        return ""

    def unconfirmed(self, before: Iterable[Foreign]) -> list[Foreign]:
        """Return the former records that have no route now, and whose targets are still imported."""
        present, missing = {(type(record), record.id) for record in self.records}, []
        for record in before:
            segment = self._segments.get(record.segment)
            is_imported = segment is not None and not segment.imports.isdisjoint(record.targets)
            if is_imported and (type(record), record.id) not in present:
                missing.append(record)
        return missing

    def last_places(self, before: Iterable[Foreign], members: Collection[str]) -> list[ForeignMac]:
        """Return the withdrawn MACs that may only have aged out. `members`: the cluster's MACs."""
        flooding = {
            (one.segment, one.vtep) for one in self.records if isinstance(one, ForeignVtep) and one.floods
        }
        quiet = []
        for record in self.unconfirmed(before):
            # Another cluster withdraws a MAC only when its endpoint is gone.
            if not isinstance(record, ForeignMac) or record.mac in members or record.vtep in self._of_plait:
                continue
            if (record.segment, record.vtep) in flooding:
                quiet.append(replace(record, ips=(), is_withdrawn=True))
        return quiet[-MAX_WITHDRAWN:]


def _targets(routes: Iterable[Route]) -> tuple[str, ...]:
    return tuple(sorted({target for route in routes for target in route.targets}))


def _vteps(segment: str, routes: Iterable[Route]) -> Iterator[ForeignVtep]:
    by_vtep = defaultdict(list)
    for route in routes:
        by_vtep[route.vtep].append(route)
    for vtep, own in by_vtep.items():
        yield ForeignVtep(segment, vtep, any(isinstance(route, FloodRoute) for route in own), _targets(own))


def _macs(segment: str, routes: Iterable[Route]) -> Iterator[ForeignMac]:
    """A sticky route wins, then the highest sequence, then the lowest VTEP (RFC 7432, section 15)."""
    by_mac = defaultdict(list)
    for route in routes:
        if isinstance(route, MacRoute):
            by_mac[route.mac].append(route)
    for mac, rivals in by_mac.items():
        best = max(rivals, key=lambda route: (route.is_sticky, route.sequence, -int(ip_address(route.vtep))))
        ips = {route.ip for route in rivals if route.ip and route.vtep == best.vtep}
        yield ForeignMac(segment, mac, best.vtep, tuple(sorted(ips)), _targets(rivals))


def _prefixes(segment: str, routes: Iterable[Route]) -> Iterator[ForeignPrefix]:
    """An address that has moved is behind its latest routers (RFC 9135, section 7)."""
    by_prefix = defaultdict(list)
    for route in routes:
        if isinstance(route, PrefixRoute):
            by_prefix[route.prefix].append(route)
    for prefix, rivals in by_prefix.items():
        latest = max(route.sequence for route in rivals)
        via = sorted({(route.vtep, route.mac) for route in rivals if route.sequence == latest})
        yield ForeignPrefix(segment, prefix, tuple(via[:MAX_NEXT_HOPS]), _targets(rivals))
