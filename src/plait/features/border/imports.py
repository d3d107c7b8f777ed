"""The foreign VTEPs, MACs and prefixes that follow from BGP's routes. Pure.

Rule 1: a route of this cluster is never foreign, whatever is known of its host.
Rule 2: another cluster's route counts only by a target that the segment's owner has named.
Rule 3: nothing is removed for the lack of a route until all neighbours have sent theirs.
Rule 4: a changed route is compared only with the routes of the same MAC or prefix.
Rule 5: routes beyond the limit wait, and displace none that is in use.
"""

from collections import Counter, OrderedDict, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from ipaddress import IPv4Network, ip_address
from itertools import islice
from math import inf
from typing import Any, NamedTuple, TypeVar

from msgspec.structs import replace

from plait.features.border.model import is_routable, router_id
from plait.model.entities import Transport
from plait.model.messages import Message, first_of, remedy_of
from plait.model.routing.border import Foreign, ForeignMac, ForeignPrefix, ForeignVtep
from plait.model.routing.route_targets import ECHOES, public_targets
from plait.model.routing.routers import MAX_NEXT_HOPS
from plait.model.view.records import Change
from plait.reach.evpn.routes import (
    ENCAPSULATIONS,
    FloodRoute,
    Key,
    MacRoute,
    PrefixRoute,
    Route,
    Segment,
    is_of_plait,
    routed,
    with_wildcards,
)

MAX_WITHDRAWN = 1024
"""The withdrawn MACs whose last place a host remembers."""

T = TypeVar("T")
_RecordId = tuple[type[Foreign], str]
_Claim = tuple[_RecordId, ForeignVtep | Route]
"""One route's part in a record."""
OTHER_TARGET = "its route target is"
_KEEP_NEXT_HOP = "let that router leave the next hop of EVPN routes unchanged"


class Underlay(NamedTuple):
    """This host's address at the border, the addresses of the cluster's hosts, and its mesh."""

    vtep: str
    members: Collection[str] = ()
    mesh: IPv4Network | None = None


class Scope(NamedTuple):
    """All that decides about a route: the host's completed segments by their ids, and its underlay."""

    networks: Mapping[str, Segment]
    routers: Mapping[str, Segment]
    underlay: Underlay

    @property
    def shared(self) -> dict[str, Segment]:
        return {id: segment for id, segment in {**self.networks, **self.routers}.items() if segment.is_open}

    @property
    def targets(self) -> set[str]:
        """The targets for GoBGP to import. Those that end in a shared VNI show a leaf that was forgotten."""
        return {
            target
            for segment in self.shared.values()
            for target in (*public_targets(segment.imports), f"*:{segment.vni}")
        }


class Refusal(NamedTuple):
    """A route that seems meant for a segment and is not used. `wildcard`: a target that would import it.

    `other_vni`: the route's VNI, if that is the reason. `targets` are then those that have imported it.
    """

    segment: str
    vtep: str
    reason: str
    wildcard: str = ""
    other_vni: int = 0
    targets: tuple[str, ...] = ()
    remedy: str = ""


class Imports:
    """The `records` of one scope, which begin as `before`. At most `limit` routes are used.

    `refused` has the unusable routes, `refusals` their distinct reasons, and `waiting` those of rule 5.
    """

    def __init__(
        self, scope: Scope, routes: Iterable[Route], before: Iterable[Foreign] = (), *, limit: float = inf
    ) -> None:
        self.scope = scope
        self.records: dict[_RecordId, Foreign] = {(type(record), record.id): record for record in before}
        self.refused: dict[Key, Refusal] = {}
        self.refusals: Counter[Refusal] = Counter()
        self.waiting: OrderedDict[Key, list[_Claim]] = OrderedDict()
        self._limit = limit
        self._segments = scope.shared
        self._own_targets = {
            segment.private for segment in (*scope.networks.values(), *scope.routers.values())
        }
        self._routes: dict[Key, Route] = {}
        self._by_vtep: dict[str, set[Key]] = defaultdict(set)
        self._of_plait: Counter[str] = Counter()
        self._relays: Counter[str] = Counter()
        self._used: dict[Key, list[_Claim]] = {}
        self._claims: dict[_RecordId, Counter[Any]] = defaultdict(Counter)
        self._dirty = dict.fromkeys(self.records)
        self._unrouted: dict[_RecordId, None] = {}
        for route in routes:
            self.update(route.key, route)

    def update(self, key: Key, route: Route | None) -> None:
        """Take a new or changed route; None withdraws it."""
        if route is not None and self._is_own(route):
            route = None
        former = self._routes.pop(key, None)
        both = [one for one in (former, route) if one is not None]
        roles = {vtep: self._roles(vtep) for one in both for vtep in (one.vtep, _relay_of(one))}
        if former is not None:
            self._by_vtep[former.vtep].remove(key)
            self._note_roles(former, -1)
        if route is not None:
            self._routes[key] = route
            self._by_vtep[route.vtep].add(key)
            self._note_roles(route, 1)
        self._judge(key)
        for vtep, before in roles.items():
            for other in self._by_vtep[vtep] if before != self._roles(vtep) else ():
                self._judge(other)
            if not self._by_vtep[vtep]:
                del self._by_vtep[vtep]

    def _roles(self, vtep: str) -> tuple[bool, bool]:
        """One route shows these for all of a VTEP: an older cluster marks only some of its routes."""
        return vtep in self._of_plait, vtep in self._relays

    def _note_roles(self, route: Route, step: int) -> None:
        _count(self._of_plait, route.vtep, step * is_of_plait(route))
        if relay := _relay_of(route):
            _count(self._relays, relay, step)

    def refusal_of(self, route: Route, rejection: Message) -> Refusal | None:
        """Return the refusal of a route that GoBGP has rejected; None if it is meant for no segment."""
        if route.vtep != self.scope.underlay.vtep and route.vtep in self.scope.underlay.members:
            return None
        refusal, claims = self._verdict(route)
        if claims:
            segment = claims[0][0][1].partition("/")[0]
            return Refusal(segment, route.vtep, rejection.problem, remedy=remedy_of(rejection))
        return refusal

    def has_own_target(self, route: Route) -> bool:
        """Whether a route has the private target of one of this cluster's segments."""
        return not self._own_targets.isdisjoint(route.targets)

    def take_changes(self, *, is_complete: bool, members: Collection[str] | None = None) -> list[Change]:
        """Update `records`, and return the differences. `is_complete`: see rule 3.

        With `members`, the cluster's MACs, other withdrawn MACs keep their last place.
        """
        while self.waiting and len(self._used) < self._limit:
            self._use(*self.waiting.popitem(last=False))
        dirty, self._dirty = self._dirty | (self._unrouted if is_complete else {}), {}
        wanted: dict[_RecordId, Foreign | None] = {}
        for id in dirty:
            if id in self._claims:
                wanted[id] = _record(id, self._claims[id])
            else:
                wanted[id] = self._last_place(id, members) if is_complete else self._unconfirmed(id)
            if id in self._claims or wanted[id] is None:
                self._unrouted.pop(id, None)
            else:
                self._unrouted[id] = None
        if is_complete:
            for id in [*islice(self._unrouted, max(0, len(self._unrouted) - MAX_WITHDRAWN))]:
                del self._unrouted[id]
                wanted[id] = None
        changed = {id: record for id, record in wanted.items() if record != self.records.get(id)}
        for id, record in changed.items():
            if record is None:
                del self.records[id]
            else:
                self.records[id] = record
        return [Change(*id, record) for id, record in changed.items()]

    def _is_own(self, route: Route) -> bool:
        vtep, members, _ = self.scope.underlay
        return route.vtep == vtep or route.vtep in members or self.has_own_target(route)

    def _judge(self, key: Key) -> None:
        was_used = key in self._used
        self._release(key)
        refusal, claims = self._verdict(self._routes[key]) if key in self._routes else (None, [])
        if refusal is not None:
            self.refused[key] = refusal
            self.refusals[refusal] += 1
        if claims and was_used:
            self._use(key, claims)
        elif claims:
            self.waiting[key] = claims
            if all(kind is ForeignVtep or (kind, id) in self.records for (kind, id), _ in claims):
                self.waiting.move_to_end(key, last=False)  # Its machine was in use, also before a restart.

    def _verdict(self, received: Route) -> tuple[Refusal | None, list[_Claim]]:
        """Judge a route as each shared segment sees it."""
        bridged, prefix = None if isinstance(received, PrefixRoute) else received, routed(received)
        refusal, claims = None, list[_Claim]()
        for id, segment in self._segments.items():
            if (route := prefix if id in self.scope.routers else bridged) is None:
                continue
            wanted = segment.named if route.vtep in self._of_plait or is_of_plait(route) else segment.imports
            if wanted.isdisjoint(with_wildcards(route.targets)):
                if route.vni == segment.vni:
                    refusal = refusal or _mistargeted(id, route, wanted)
            elif route.vni != segment.vni:
                refusal = _in_other_vni(id, route, segment.vni, wanted)
            elif reason := self._objection(route):
                refusal = Refusal(id, route.vtep, reason)
            elif route.vtep in self._relays and is_of_plait(route):
                reason = "a router has replaced its next hop, which was another host of Plait"
                refusal = Refusal(id, route.vtep, reason, remedy=_KEEP_NEXT_HOP)
            else:
                claims += _claims_of(id, route)
        return refusal, claims

    def _use(self, key: Key, claims: list[_Claim]) -> None:
        self._used[key] = claims
        for id, claim in claims:
            self._claims[id][claim] += 1
            self._dirty[id] = None

    def _release(self, key: Key) -> None:
        self.waiting.pop(key, None)
        if (refusal := self.refused.pop(key, None)) is not None:
            _count(self.refusals, refusal, -1)
        for id, claim in self._used.pop(key, ()):
            _count(self._claims[id], claim, -1)
            self._dirty[id] = None
            if not self._claims[id]:
                del self._claims[id]

    def _objection(self, route: Route) -> str:
        vtep, _, mesh = self.scope.underlay
        if route.encapsulation != ENCAPSULATIONS[Transport.VXLAN]:
            return f"its tunnels are of type {route.encapsulation}, not VXLAN"
        if (":" in route.vtep) != (":" in vtep) or not is_routable(route.vtep):
            return f"its VTEP can't be reached from {vtep}"
        if mesh is not None and ip_address(route.vtep) in mesh:
            return f"its VTEP lies in this cluster's mesh {mesh}"
        if isinstance(route, PrefixRoute) and not route.mac:
            return "it names no router's MAC"
        return ""

    def _unconfirmed(self, id: _RecordId) -> Foreign | None:
        """Return a record that has no route now, if its targets are still imported."""
        record = self.records.get(id)
        if record is None or (segment := self._segments.get(record.segment)) is None:
            return None
        return None if segment.imports.isdisjoint(with_wildcards(frozenset(record.targets))) else record

    def _last_place(self, id: _RecordId, members: Collection[str] | None) -> ForeignMac | None:
        """Return a withdrawn MAC that may only have aged out."""
        record = self._unconfirmed(id)
        if members is None or not isinstance(record, ForeignMac) or record.mac in members:
            return None
        if record.vtep in self._of_plait:  # Another cluster withdraws a MAC only when its endpoint is gone.
            return None
        of_vtep = self._claims.get((ForeignVtep, f"{record.segment}/{record.vtep}"), ())
        return replace(record, ips=(), is_withdrawn=True) if any(claim.floods for claim in of_vtep) else None


def _count(counter: Counter[T], item: T, step: int) -> None:
    counter[item] += step
    if not counter[item]:
        del counter[item]


def _relay_of(route: Route) -> str:
    """Return the router that has made itself the next hop of a host's route, as only type 3 shows; or "".

    A gateway that carries the packets would have sent its own type 3 route instead.
    """
    return route.next_hop if isinstance(route, FloodRoute) and is_of_plait(route) else ""


def _mistargeted(segment: str, route: Route, wanted: frozenset[str]) -> Refusal:
    theirs, ours = (", ".join(first_of(public_targets(targets), 5)) for targets in (route.targets, wanted))
    wildcard = f"*:{route.vni}"
    helps = wildcard in with_wildcards(route.targets) and not is_of_plait(route)
    reason = f"{OTHER_TARGET} {theirs or 'missing'}, not {ours}"
    return Refusal(segment, route.vtep, reason, wildcard if helps else "")


def _in_other_vni(segment: str, route: Route, vni: int, wanted: frozenset[str]) -> Refusal:
    targets = tuple(sorted(wanted & with_wildcards(route.targets)))
    reason = f"its VNI is {route.vni}, not {vni}"
    return Refusal(segment, route.vtep, reason, other_vni=route.vni, targets=targets)


def _claims_of(segment: str, route: Route) -> Iterator[_Claim]:
    """The many routes of a VTEP make few distinct claims of its record."""
    targets = route.targets
    if ECHOES in targets and not route.rd.startswith(f"{router_id(route.vtep)}:"):
        targets -= {ECHOES}  # A gateway has passed it on, and might flood an echo to its machines.
    vtep = ForeignVtep(segment, route.vtep, isinstance(route, FloodRoute), tuple(sorted(targets)))
    yield (ForeignVtep, vtep.id), vtep
    if isinstance(route, MacRoute):
        yield (ForeignMac, f"{segment}/{route.mac}"), route
    elif isinstance(route, PrefixRoute):
        yield (ForeignPrefix, f"{segment}/{route.prefix}"), route


def _record(id: _RecordId, claims: Collection[Any]) -> Foreign:
    kind, (segment, _, name) = id[0], id[1].partition("/")
    targets = tuple(sorted({target for claim in claims for target in claim.targets}))
    if kind is ForeignVtep:
        return ForeignVtep(segment, name, any(claim.floods for claim in claims), targets)
    return _mac(segment, claims, targets) if kind is ForeignMac else _prefix(segment, claims, targets)


def _mac(segment: str, rivals: Collection[MacRoute], targets: tuple[str, ...]) -> ForeignMac:
    """A sticky route wins, then the highest sequence, then the lowest VTEP (RFC 7432, section 15)."""
    best = max(rivals, key=lambda route: (route.is_sticky, route.sequence, -int(ip_address(route.vtep))))
    ips = {route.ip for route in rivals if route.ip and route.vtep == best.vtep}
    return ForeignMac(segment, best.mac, best.vtep, tuple(sorted(ips)), targets, sequence=best.sequence)


def _prefix(segment: str, rivals: Collection[PrefixRoute], targets: tuple[str, ...]) -> ForeignPrefix:
    """An address that has moved is behind its latest routers (RFC 9135, section 7)."""
    latest = max(rivals, key=lambda route: route.sequence)
    via = sorted({(route.vtep, route.mac) for route in rivals if route.sequence == latest.sequence})
    return ForeignPrefix(segment, latest.prefix, tuple(via[:MAX_NEXT_HOPS]), targets)
