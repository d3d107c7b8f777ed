"""The part of a project that decides whether some writes disturb a connection.

Comparing the whole project for each commit would make the cost of a change grow with its square.

Rule 1: an island is a set of networks that routers join, at any moment of the change, with all their objects.
No connection goes from one island to another, so only the islands that the writes concern are compared.
Rule 2: ports that are alike now and in the end have the same connections, so two of them stand for all.
"""

from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from itertools import islice

from plait.manifest.kinds.objects import Entities
from plait.manifest.plan.traffic import Traffic, enclosing
from plait.model.entities import Entity, Network, Port
from plait.model.routing.external import FloatingAddress, Publication
from plait.model.routing.routers import Peering, Router, RouterInterface
from plait.model.routing.topology import Span, span
from plait.model.security.policy import AddressEntry, Group, Rule
from plait.model.services import Backend, Service
from plait.store import keys

Writes = Mapping[str, Entity | None]
"""Entities by their keys; None is a deleted one."""


class _Island:
    """`keys`: its records, except those of ports and groups. `alike`: the names of its ports, by rule 2."""

    def __init__(self) -> None:
        self.keys: set[str] = set()
        self.alike: dict[Hashable, dict[str, None]] = {}


class Scopes:
    """The scopes of a change that begins at `entities`, and consists of `commits`."""

    def __init__(self, entities: Entities, commits: Sequence[Writes]) -> None:
        self._project = entities.project
        self.now: dict[str, Entity | None] = dict(entities.records())
        self.final = self.now | {key: each for writes in commits for key, each in writes.items()}
        self.changed = {key for writes in commits for key in writes}
        self.versions = [(key, each) for some in (self.now, *commits) for key, each in some.items() if each]
        """Every state that a record has during the change."""
        self._concerned: defaultdict[str, set[_Island]] = defaultdict(set)
        """Key of a record, or id of a group or address group -> the islands that read it."""
        self.sets: defaultdict[str, set[str]] = defaultdict(set)
        """Id of a group or address group -> the keys of its record, and of its rules or prefixes."""
        self.set_of: dict[str, str] = {}
        self._address_groups: defaultdict[str, set[str]] = defaultdict(set)
        self.port_keys: defaultdict[str, set[str]] = defaultdict(set)
        """Name of a port -> its keys. A port that is replaced has two."""
        self._port_of: dict[str, tuple[str, _Island]] = {}
        self._groups: defaultdict[str, set[str]] = defaultdict(set)
        """Name of a port -> the groups that it is in at any moment."""
        self._index(self.versions)
        self._prefixes = {span(each) for each in _prefixes(each for _, each in self.versions)}
        self._lengths = {each.bits for each in self._prefixes}
        self.exposed = _exposed([each for _, each in self.versions])
        for name, island in dict.fromkeys(self._port_of.values()):
            island.alike.setdefault(self._likeness(name), {})[name] = None

    def changed_prefixes(self) -> set[str]:
        """Return the prefixes of the rules and address groups' entries that the change writes."""
        return set(_prefixes(each for key, each in self.versions if key in self.changed))

    def moments(self, writes: Writes) -> tuple[Traffic, Traffic, Traffic]:
        """Return the traffic of the scope of the next writes: before them, after them, and in the end."""
        islands = {each for key in writes for each in self._concerned.get(self.set_of.get(key, key), ())}
        written = {self._port_of[key][0] for key in writes if key in self._port_of}
        ports = written.union(
            *(
                islice((name for name in alike if name not in written), 2)
                for island in islands
                for alike in island.alike.values()
            )
        )
        groups = {id for name in ports for id in self._groups[name]}
        groups |= {id for group in groups for id in self._address_groups[group]}
        scope = sorted(
            set[str]().union(
                *(each.keys for each in islands),
                *(self.port_keys[name] for name in ports),
                *(self.sets[id] for id in groups),
            )
        )
        now = {key: self.now.get(key) for key in scope}
        then = {key: writes.get(key, each) for key, each in now.items()}
        return (
            self.traffic(now),
            self.traffic(then),
            self.traffic({key: self.final[key] for key in now}),
        )

    def advance(self, writes: Writes) -> None:
        """Make the writes."""
        ports = dict.fromkeys(self._port_of[key] for key in writes if key in self._port_of)
        for name, island in ports:
            likeness = self._likeness(name)
            del island.alike[likeness][name]
            if not island.alike[likeness]:
                del island.alike[likeness]
        self.now.update(writes)
        for name, island in ports:
            island.alike.setdefault(self._likeness(name), {})[name] = None

    def traffic(self, records: Writes) -> Traffic:
        """Return the traffic of a project that has only these records."""
        return Traffic(Entities.of(self._project, {key: each for key, each in records.items() if each}))

    def _index(self, versions: Sequence[tuple[str, Entity]]) -> None:
        islands = _islands(list(_links(each)) for _, each in versions)
        for key, each in versions:
            if isinstance(each, Group | Rule | AddressEntry):
                self.set_of[key] = each.id if isinstance(each, Group) else each.group
                self.sets[self.set_of[key]].add(key)
                if isinstance(each, Rule) and each.address_group is not None:
                    self._address_groups[each.group].add(each.address_group)
            elif (link := next(_links(each), None)) is not None:
                self._add(key, each, islands[link])
        for group, named in self._address_groups.items():
            for id in named:
                self._concerned[id] |= self._concerned[group]

    def _add(self, key: str, record: Entity, island: _Island) -> None:
        self._concerned[key].add(island)
        if isinstance(record, Port):
            self._port_of[key] = record.name, island
            self.port_keys[record.name].add(key)
            self._groups[record.name].update(record.groups)
            for id in record.groups:
                self._concerned[id].add(island)
            return
        island.keys.add(key)
        # Only the name of an external network is read, so it joins no islands.
        if isinstance(record, Publication):
            island.keys.add(keys.network(record.network))
        elif isinstance(record, Router) and record.gateway is not None:
            island.keys.add(keys.network(record.gateway.network))

    def _likeness(self, name: str) -> Hashable:
        """Return all that `Traffic` reads of a port, now and in the end."""
        return tuple(
            (
                at_end,
                port.id if port.id in self.exposed else "",
                (port.network, port.enabled, port.groups),
                tuple((each.subnet, self.covering(each.address)) for each in port.addresses),
            )
            for at_end, records in enumerate((self.now, self.final))
            for key in self.port_keys[name]
            if isinstance(port := records.get(key), Port)
        )

    def covering(self, address: str) -> frozenset[Span]:
        """Return the prefixes of rules and address groups that contain an address."""
        return frozenset(self._prefixes.intersection(enclosing(span(address), self._lengths)))


def front_islands(versions: Sequence[tuple[str, Entity]]) -> Iterator[tuple[set[str], set[str]]]:
    """Yield the keys of the services, backends, floating IPs and published ports that depend on each other.

    Each set comes with the keys of the networks whose names it needs.
    """
    fronts = [
        (key, each, [link for link in _links(each) if link[0] not in (Port.kind, Network.kind)])
        for key, each in versions
        if isinstance(each, Service | Backend | FloatingAddress | Publication)
    ]
    islands = _islands(links for _, _, links in fronts)
    found: defaultdict[_Island, tuple[set[str], set[str]]] = defaultdict(lambda: (set(), set()))
    for key, each, links in fronts:
        own, networks = found[islands[links[0]]]
        own.add(key)
        if isinstance(each, Publication):
            networks.add(keys.network(each.network))
    yield from found.values()


def _links(record: Entity) -> Iterator[tuple[Hashable, ...]]:
    """Yield the objects that a record puts on one island. Names count, because they survive a replacement."""
    match record:
        case Network() | Router():
            yield record.kind, record.id
        case Port() | Service():
            yield from (
                (record.kind, record.id),
                (record.kind, "", record.name),
                (Network.kind, record.network),
            )
        case RouterInterface():
            yield from ((Router.kind, record.router), (Network.kind, record.network))
        case Peering():
            yield from ((Router.kind, record.router), (Router.kind, record.peer))
        case Backend():
            yield Service.kind, record.service
            yield from [(Port.kind, record.port)] if record.port else []
        case FloatingAddress():
            yield from ((record.kind, record.id), (record.kind, "", record.address))
            yield from [(Port.kind, record.port)] if record.port else []
        case Publication():
            yield record.kind, record.floating or record.network, record.protocol, record.number
            yield (Port.kind, record.port) if record.port else (Service.kind, record.service)
            yield from [(FloatingAddress.kind, record.floating)] if record.floating else []


def _islands(links: Iterable[Sequence[Hashable]]) -> dict[Hashable, _Island]:
    """Return the island of each object: the connected components of the graph that the links make."""
    neighbours: defaultdict[Hashable, list[Hashable]] = defaultdict(list)
    for linked in links:
        for each in linked:
            neighbours[each].append(linked[0])
            neighbours[linked[0]].append(each)
    found: dict[Hashable, _Island] = {}
    for first in neighbours:
        island, pending = _Island(), [first]
        while pending:
            if (thing := pending.pop()) not in found:
                found[thing] = island
                pending += neighbours[thing]
    return found


def _prefixes(records: Iterable[Entity]) -> Iterator[str]:
    for each in records:
        if isinstance(each, Rule) and each.cidr is not None:
            yield each.cidr
        elif isinstance(each, AddressEntry):
            yield each.prefix


def _exposed(records: Sequence[Entity]) -> set[str | None]:
    """Return the ids of the ports that are targets of floating IPs or published ports at any moment."""
    published = {each.service for each in records if isinstance(each, Publication)}
    return {
        each.port
        for each in records
        if isinstance(each, FloatingAddress | Publication)
        or (isinstance(each, Backend) and each.service in published)
    }
