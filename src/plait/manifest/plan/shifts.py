"""Upper bounds for the packets that a change opens or closes, computed without looking at pairs of ports.

A connection passes if all of its factors let it pass: the sender's egress filter, the path, the receiver's
ingress filter, and, from outside, a floating IP or published port. A shift is a change of one factor.

The shifts prove that a commit disturbs no connection, at a cost that follows the size of the commit:

Rule 1: a commit cuts a connection only if it closes a factor that a later commit opens again.
Rule 2: a commit opens a connection only if it opens a factor while a later commit closes one.
Rule 3: both shifts must concern the same packets. Shifts of one factor must also have the same other side.

The shifts are upper bounds, so a commit without a proof may still be harmless. Then `scope.py` and
`traffic.py` decide.
"""

from collections import ChainMap, Counter, defaultdict
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from enum import Enum, auto
from functools import cache, partial, reduce
from operator import or_
from typing import NamedTuple, TypeVar

from msgspec.structs import replace

from plait.manifest.plan.scope import Scopes, Writes, front_islands
from plait.manifest.plan.traffic import ALL_PACKETS, BITS, Packets, clauses, matched
from plait.model.entities import Entity, Network, Port
from plait.model.routing.routers import Peering, Router, RouterInterface
from plait.model.routing.topology import Span, span
from plait.model.security.policy import Action, AddressEntry, Direction, Group, Rule

Groups = tuple[str, ...]
"""The ids of a port's security groups."""
EVERY_PACKET = -1
_MAX_OWNERS = 8
"""If the filters of more owners name a label, its shifts count for every owner."""
T = TypeVar("T")


class Factor(Enum):
    """The factors of a connection besides its filters, which are named by their `Direction`."""

    PATH = auto()
    EXTERNAL_PATH = auto()
    OFFER = auto()  # a service, floating IP or published port has an endpoint
    ROUTING = auto()  # any change of it, which has no bound
    PLACE = auto()  # an address moves to another subnet or prefix, which has no bound


class Shift(NamedTuple):
    """A factor may begin (`opens`) or cease to let `packets` pass, which are a bit mask.

    `owner`: the factor's identity; None stands for any. A filter's owner is its port's history of groups.
    `label`, `allows`: the other side and the action of the rule that begins or ceases to match.
    `zone`: a prefix that contains the other side. Different zones do not overlap.
    """

    factor: Factor | Direction
    opens: bool
    owner: Hashable = None
    packets: int = EVERY_PACKET
    label: str = ""
    allows: bool = True
    zone: Span | None = None


ShiftSource = Callable[[Writes, Writes], Iterable[Shift]]
"""Returns the shifts that some records cause between two states."""


class ShiftSources:
    """The subjects of the change that `scopes` describes."""

    def __init__(self, scopes: Scopes) -> None:
        self._scopes = scopes
        self._of: defaultdict[str, list[ShiftSource]] = defaultdict(list)
        """Key of a record, or id of a security group -> the subjects that read it."""
        self._owners: defaultdict[str, set[Hashable]] = defaultdict(set)
        """Id of a security group -> the owners of the filters that it is part of at any moment."""
        self._neighbours: defaultdict[str, set[str]] = defaultdict(set)
        """Id of a security group -> the groups that share a port with it at any moment."""
        self._naming: defaultdict[str, list[Rule]] = defaultdict(list)
        """Id of a security group or address group -> the rules that name it as the other side."""
        self._label_shifts = cache(self._shifts_of_label)
        records = [each for _, each in scopes.versions]
        rules = [each for each in records if isinstance(each, Rule)]
        edges = {edge for rule in rules for version in rule.families for edge in matched(rule, version)}
        self._bit = {edge: index for index, edge in enumerate(sorted({*ALL_PACKETS, *edges}))}
        self._has_static_routes = any(isinstance(each, Router) and each.routes for each in records)
        for rule in rules:
            if rule.remote_set is not None:
                self._naming[rule.remote_set].append(rule)
        self._zones = _zones(scopes.changed_prefixes())
        self._add_ports(each for each in records if isinstance(each, Port))
        self._add_others()

    def reading(self, written: Iterable[str]) -> set[ShiftSource]:
        """Return the subjects that read the records at these keys."""
        names = {name for key in written for name in (key, self._scopes.set_of.get(key, key))}
        return {each for name in names for each in self._of.get(name, ())}

    def may_coincide(self, label: str, other: str) -> bool:
        """Whether one endpoint may have both labels, at the same moment or at different ones."""
        are_groups = label in self._neighbours and other in self._neighbours
        return not are_groups or other in self._neighbours[label]

    def _add_ports(self, ports: Iterable[Port]) -> None:
        """Ports that stay, and keep their security groups, share the subject for their filters."""
        histories: defaultdict[str, dict[Groups, None]] = defaultdict(dict)
        for port in ports:
            histories[port.name][port.groups] = None
        steady: set[Groups] = set()
        for name, history in histories.items():
            owner, port_keys = tuple(history), self._scopes.port_keys[name]
            groups = {id for each in owner for id in each}
            for id in groups:
                self._owners[id].add(owner)
                self._neighbours[id] |= groups
            self._add(port_keys, partial(self._path_shifts, name))
            if owner[1:] or not (self._port(self._scopes.now, name) and self._port(self._scopes.final, name)):
                self._add((*groups, *port_keys), partial(self._port_filter_shifts, owner, name))
            else:
                steady.add(owner[0])
        for each in steady:
            self._add(each, partial(self._filter_shifts, (each,), each, each))

    def _add(self, read: Iterable[str], subject: ShiftSource) -> None:
        for each in read:
            self._of[each].append(subject)

    def _add_others(self) -> None:
        for key, each in dict(self._scopes.versions).items():
            if isinstance(each, AddressEntry):
                self._of[key].append(partial(self._entry_shifts, key, each))
            elif isinstance(each, Network | Router | RouterInterface | Peering):
                self._of[key].append(partial(self._routing_shifts, key))
        for fronts, networks in front_islands(self._scopes.versions):
            self._add(fronts, partial(self._front_shifts, fronts | networks))

    # -- filters

    def _port_filter_shifts(self, owner: Hashable, name: str, old: Writes, new: Writes) -> Iterator[Shift]:
        """A port that is missing in either state has shifts of its path instead."""
        if (before := self._port(old, name)) and (after := self._port(new, name)):
            yield from self._filter_shifts(owner, before.groups, after.groups, old, new)

    def _filter_shifts(
        self, owner: Hashable, before: Groups, after: Groups, old: Writes, new: Writes
    ) -> Iterator[Shift]:
        for direction in Direction:
            was, will = self._filter(old, before, direction), self._filter(new, after, direction)
            for clause in was.keys() | will.keys():
                _, allows, label = clause
                had, has = was.get(clause, 0), will.get(clause, 0)
                for opens, packets in ((allows, has & ~had), (not allows, had & ~has)):
                    if packets:
                        yield Shift(direction, opens, owner, packets, label, allows, self._zones.get(label))
        for id in set(before) ^ set(after):
            yield from self._label_shifts(id, id in after)

    def _filter(self, state: Writes, ids: Groups, direction: Direction) -> dict[tuple[int, bool, str], int]:
        """Return the packets of a filter's clauses by rank, action and label. A denying default has none."""
        records = [state.get(key) for id in ids for key in self._scopes.sets[id]]
        groups = [each for each in records if isinstance(each, Group)]
        rules = [each for each in records if isinstance(each, Rule) and each.direction is direction]
        found: defaultdict[tuple[int, bool, str], int] = defaultdict(int)
        for version in BITS:
            of_version = clauses(groups, rules, direction, version)
            allows_all = all(each.allows for each in of_version)
            for each in of_version:
                if each.allows if each.rank < 0 else not allows_all:
                    found[each.rank, each.allows, each.other] |= self._mask(each.packets, version)
        return found

    def _entry_shifts(self, key: str, entry: AddressEntry, old: Writes, new: Writes) -> Iterator[Shift]:
        if (old.get(key) is None) != (new.get(key) is None):
            for each in self._label_shifts(entry.group, old.get(key) is None):
                yield each._replace(zone=self._zones[entry.prefix])

    def _shifts_of_label(self, label: str, is_gained: bool) -> list[Shift]:
        """Return the shifts of the filters that name a label, when an address gains or loses that label."""
        packets: defaultdict[tuple[Direction, bool], int] = defaultdict(int)
        owners: set[Hashable] = set()
        for rule in self._naming[label]:
            for version in rule.families:
                matches = self._mask(matched(rule, version), version)
                packets[rule.direction, rule.action is Action.ALLOW] |= matches
            of_rule = self._owners[rule.group]
            owners |= of_rule if len(of_rule) <= _MAX_OWNERS else {None}
        return [
            Shift(direction, allows == is_gained, owner, mask, label, allows)
            for (direction, allows), mask in packets.items()
            for owner in (owners if len(owners) <= _MAX_OWNERS else [None])
        ]

    def _mask(self, packets: Packets, version: int) -> int:
        first, end = (self._bit[edge] for edge in packets)
        return ((1 << end) - (1 << first)) << (len(self._bit) if version == 6 else 0)

    # -- paths

    def _path_shifts(self, name: str, old: Writes, new: Writes) -> Iterator[Shift]:
        before, after = self._places(self._port(old, name)), self._places(self._port(new, name))
        if any(before[each] != after[each] for each in before.keys() & after.keys()):
            yield Shift(Factor.PLACE, True)
        if after.keys() - before.keys():
            yield Shift(Factor.PATH, True, name)
        if before.keys() - after.keys():
            yield Shift(Factor.PATH, False, name)

    def _port(self, state: Writes, name: str) -> Port | None:
        found = (state.get(key) for key in self._scopes.port_keys[name])
        return next((each for each in found if isinstance(each, Port)), None)

    def _places(self, port: Port | None) -> dict[tuple[int, int], Hashable]:
        """Return all that matters of each address of a port, by the identity that `Traffic.ends` gives it."""
        found: dict[tuple[int, int], Hashable] = {}
        for each in port.addresses if port is not None and port.enabled else ():
            version = span(each.address).version
            target = (port.id, each.address) if port and port.id in self._scopes.exposed else None
            index = sum(other == version for other, _ in found)
            found[version, index] = each.subnet, self._scopes.covering(each.address), target
        return found

    def _routing_shifts(self, key: str, old: Writes, new: Writes) -> Iterator[Shift]:
        """A network or router carries no packets without ports or interfaces.

        A new interface or peering closes no path, unless it hides a static route.
        """
        before, after = _routing(old.get(key)), _routing(new.get(key))
        is_link = isinstance(before or after, RouterInterface | Peering)
        if before == after or not (is_link or (before and after)):
            return
        yield Shift(Factor.ROUTING, True)
        if before is not None or self._has_static_routes:
            yield Shift(Factor.PATH, False, key)

    def _front_shifts(self, scope: set[str], old: Writes, new: Writes) -> Iterator[Shift]:
        before, after = (self._scopes.traffic({key: each.get(key) for key in scope}) for each in (old, new))
        for name in before.offers ^ after.offers:
            yield Shift(Factor.OFFER, name in after.offers, name)
        was, will = (
            {
                (target, external_path)
                for target, external_paths in each.external_paths.items()
                for external_path in external_paths
            }
            for each in (before, after)
        )
        for target, external_path in was ^ will:
            yield Shift(
                Factor.EXTERNAL_PATH,
                (target, external_path) in will,
                external_path.name,
                label=str((target, external_path.packets)),
            )


def _routing(record: Entity | None) -> object:
    """Return the part of a record that decides on paths."""
    if isinstance(record, Network):
        return record.enabled, record.physical, record.name
    return replace(record, title="") if isinstance(record, Router) else record


def _zones(prefixes: Iterable[str]) -> Mapping[str, Span]:
    """Return for each prefix the widest one that contains it."""
    found: dict[str, Span] = {}
    widest: Span | None = None
    for each in sorted(prefixes, key=span):
        if widest is None or not widest.covers(span(each)):
            widest = span(each)
        found[each] = widest
    return found


_ALL_OWNERS = object()
_UNBOUNDED = (Factor.ROUTING, Factor.PLACE)
_OF_CONNECTIONS = (*Direction, Factor.PATH, Factor.EXTERNAL_PATH)


class ShiftBounds:
    """The shifts that the later commits of a change have. Ask before each `Scopes.advance`."""

    def __init__(self, scopes: Scopes) -> None:
        self._scopes = scopes
        self._subjects = ShiftSources(scopes)
        self._stale = self._subjects.reading(scopes.changed)
        self._of_subject: dict[ShiftSource, set[Shift]] = {}
        self._later: defaultdict[Hashable, dict[Span | None, Counter[Shift]]] = defaultdict(dict)
        """The later shifts by factor, sign and owner, and then by zone."""
        self._closing: defaultdict[Factor | Direction, Counter[int]] = defaultdict(Counter)
        """The packets of the later shifts that close."""

    def is_harmless(self, writes: Writes) -> bool:
        """Whether the rules prove that the next writes disturb nothing."""
        now, touched = self._scopes.now, self._subjects.reading(writes)
        then = ChainMap(dict(writes), now)
        for subject in self._stale | touched:
            self._count(self._of_subject.pop(subject, ()), -1)
            self._of_subject[subject] = set(subject(then, self._scopes.final))
            self._count(self._of_subject[subject], 1)
        # The caller may still choose other writes.
        self._stale = touched
        shifts = {each for subject in touched for each in subject(now, then)}
        if not shifts:
            return True
        if self._later[Factor.PLACE, True, None] or any(each.factor in _UNBOUNDED for each in shifts):
            return False
        return not (self._opens_before_another_closes(shifts) or any(map(self._is_reversed_later, shifts)))

    def _opens_before_another_closes(self, shifts: set[Shift]) -> bool:
        """Rule 2 for two different factors. The paths of two ports are different factors, too."""
        for factor in _OF_CONNECTIONS:
            opened = reduce(or_, (each.packets for each in shifts if each.opens and each.factor is factor), 0)
            others = (each for each in _OF_CONNECTIONS if each is not factor or factor is Factor.PATH)
            if opened and any(opened & reduce(or_, self._closing[each], 0) for each in others):
                return True
        return False

    def _is_reversed_later(self, shift: Shift) -> bool:
        """Rules 1 and 2 for one factor. A new allow rule that stays keeps its packets allowed."""
        return any(
            shift.packets & later.packets
            and self._subjects.may_coincide(shift.label, later.label)
            and not (shift.opens and shift.allows and later.allows and shift.label != later.label)
            for later in self._opposites(shift)
        )

    def _opposites(self, shift: Shift) -> Iterator[Shift]:
        for owner in (_ALL_OWNERS,) if shift.owner is None else (shift.owner, None):
            zones = self._later[shift.factor, not shift.opens, owner]
            for zone in zones if shift.zone is None else (shift.zone, None):
                yield from zones.get(zone, ())

    def _count(self, shifts: Iterable[Shift], step: int) -> None:
        for each in shifts:
            for owner in (each.owner, _ALL_OWNERS):
                zones = self._later[each.factor, each.opens, owner]
                if not _add(zones.setdefault(each.zone, Counter()), each._replace(owner=None), step):
                    del zones[each.zone]
            if not each.opens:
                _add(self._closing[each.factor], each.packets, step)


def _add(counter: Counter[T], item: T, step: int) -> Counter[T]:
    """Change a count, and drop it at zero."""
    counter[item] += step
    if not counter[item]:
        del counter[item]
    return counter
