"""The loader of views: which prefixes of the store a host needs, and how their records enter its view.

    network              net/<n>/                networks of own ports, and all that routers join with them
    VRF                  vrf/<v>/                the networks that share a VRF with those of own ports
    router               router/<r>/             routers on these networks (`model/view/needs.py`)
    service              service/<s>/            services in these networks, and those published at this host
    group                group/<g>/              security groups of own ports
    address group        addresses/<a>/entry/    those that the rules of these groups name
    SNAT addresses       exit/<host>/            this host's, if it has uplinks
    gateways of host     gateway-host/<host>/    the routers that use this host for egress
    confined hosts       cluster/confined/       always

The loader does no I/O. An agent gives it the changes that it watches (`agent/feeds/prefixes.py`), and a
command the records that it has read once (`intent/lookup/reading.py`). The records below each prefix are
those that `kinds.py` declares.

Rule 1: one source for each record. A floating IP moves between networks, and stays while one of them has it.
Rule 2: a security group enters the view whole: it waits until the sources that its records name were read.
Rule 3: an empty snapshot counts as read, so nothing waits for an object that does not exist.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache
from typing import ClassVar, TypeVar

from msgspec.structs import replace

from plait.model.checks import Invalid
from plait.model.cluster.grants import Confinement
from plait.model.codec import decode
from plait.model.entities import Entity, Port
from plait.model.routing.external import FloatingAddress
from plait.model.routing.routers import Router, RouterInterface
from plait.model.security.policy import Rule
from plait.model.view.needs import Needs, RouterAddress, needs
from plait.model.view.records import Arrival, Change, Key, KeyKind, Uplinks
from plait.model.view.router_peers import gateway_hosts
from plait.model.view.view import View
from plait.store import keys
from plait.store.hooks import FEATURE_SOURCES
from plait.store.kinds import all_kinds, kind_at

Items = Mapping[str, bytes | None]
"""Values by their keys without the prefix; None: removed."""
Subject = tuple[type[Entity], str]
"""The type and id of a record in the view."""
SourceId = tuple[type["Source"], str]
"""The identity of a source: its kind, and the id of its object."""
S = TypeVar("S", bound="Source")


def subject_at(key: str) -> Subject | None:
    """Return the type and id of a record, by its key alone; None if a view has no use for it."""
    kind = kind_at(key)
    id = None if kind is None else kind.id_in_view(key)
    return None if kind is None or kind.type is None or id is None else (kind.type, id)


class RecordDecoder:
    """Decodes the records of a view, and skips unreadable ones. An agent also reports them."""

    def change(self, kind: type[Entity], id: str, value: bytes | None) -> Change | None:
        """Return the change of the view that follows from a record; None if the record is unreadable."""
        try:
            entity = None if value is None else decode(kind, value)
            if entity is not None and (own := getattr(entity, "id", None)) != id:
                raise Invalid(f"it describes {kind.kind} {own!r}", "write it under its own key")
        except Invalid as error:
            self.refuse(kind, id, str(error))
            return None
        self.forget(kind, id)
        return Change(kind, id, entity)

    def refuse(self, kind: type[Entity], id: str, reason: str) -> None:
        """Note that a record is unreadable."""

    def forget(self, kind: type[Entity], id: str) -> None:
        """Drop a record's error, because it is readable, removed or not followed any more."""


class Source:
    """One prefix of the store. `name` is for the agent's gate and for people.

    `take` gets all records at first (`is_full`), then changes, and collects the changes of the view.
    `release` returns them. Sources of lower `rank` release first, because others wait for them.
    """

    rank = 0
    kind = ""
    prefix_of: ClassVar[Callable[..., str]]
    """Returns the prefix for an id."""
    has_flows = True
    """Flows follow from its records. Otherwise only agents read a feature's source, and no command does."""
    is_of_host = False
    """The id is the host's name, so all records of the source's types in a view are the source's."""

    def __init__(self, id: str, loader: "ViewLoader") -> None:
        self.id = id
        self.name = self.named(id)
        self.prefix = type(self).prefix_of(id)
        self.is_read = False
        self._loader = loader
        self._view = loader.view
        self._kept: list[Change] = []
        self._unread: set[Subject] = set()
        self._index: set[str] = set()

    @classmethod
    def named(cls, id: str) -> str:
        """Return the name of the source of that id."""
        return f"{cls.kind} {id}"

    @staticmethod
    def wanted(loader: "ViewLoader", needed: Needs) -> Iterable[str]:
        """Return the ids of the sources of this kind that the view needs."""
        raise NotImplementedError

    @staticmethod
    def named_by(record: object) -> Iterable[str]:
        """Return the ids of the sources of this kind that a record refers to, if records wait for them."""
        return ()

    def take(self, items: Items, *, is_full: bool) -> None:
        there: set[Subject] = set()
        if is_full:
            self._index, self._kept = set(), []
        for rest, value in items.items():
            if (subject := subject_at(self.prefix + rest)) is None:
                (self._index.discard if value is None else self._index.add)(rest)
                continue
            there.add(subject)
            if (change := self._loader.decoder.change(*subject, value)) is None:
                self._unread.add(subject)
            else:
                self._unread.discard(subject)
                self._kept.append(change)
        if is_full:
            self._forget(self._unread - there)
            self._kept += [Change(*subject, None) for subject in self._in_view() if subject not in there]
            self.is_read = True

    def index(self, folder: str = "") -> list[str]:
        """Return the keys below a folder, without it, of the records that only name further sources."""
        return [rest.removeprefix(folder) for rest in self._index if rest.startswith(folder)]

    def release(self, is_complete: Callable[[str], bool]) -> list[Change]:
        """Return the changes that may enter the view now.

        `is_complete(name)`: whether the view has all records of a source.
        """
        if not all(is_complete(kind.named(id)) for kind, id in self.awaited()):
            return []
        kept, self._kept = self._kept, []
        return kept

    def awaited(self) -> set[SourceId]:
        """Return the sources that records refer to which have not entered the view yet."""
        kinds = [kind for kind in self._loader.kinds if kind.rank < self.rank]
        return {(kind, id) for kind in kinds for change in self._kept for id in kind.named_by(change.value)}

    @property
    def is_waiting(self) -> bool:
        """Whether `release` has held back any changes."""
        return bool(self._kept)

    @property
    def is_complete(self) -> bool:
        """Whether all records were read and released."""
        return self.is_read and not self.is_waiting

    def leave(self) -> list[Change]:
        """Return the changes that remove the source's records from the view."""
        self._forget(self._unread)
        return [Change(*subject, None) for subject in self._in_view()]

    def _forget(self, unread: set[Subject]) -> None:
        for subject in unread:
            self._loader.decoder.forget(*subject)
        self._unread = self._unread - unread

    def _in_view(self) -> Iterator[Subject]:
        """Yield the records of this source in the view."""
        for kind, members in _records_below(type(self).prefix_of):
            if self.is_of_host:
                yield from ((kind, id) for id in self._view.ids(kind))
            elif members is not None:
                yield from ((kind, id) for id in self._view.members(members, self.id))
            elif self._view.get(kind, self.id) is not None:
                yield kind, self.id


@cache
def _records_below(prefix_of: Callable[[str], str]) -> list[tuple[type[Entity], KeyKind | None]]:
    """Return the types that a source brings into the view, with their sets; None for the object itself."""
    folder = prefix_of("{").partition("{")[0]
    kinds = (kind for kind in all_kinds() if kind.view_id and kind.prefix == folder)
    return [(kind.type, kind.view_set) for kind in kinds if kind.type is not None]


class NetworkSource(Source):
    """A network with its subnets, and an index of the routers and services there."""

    kind = "network"
    prefix_of = keys.network.folder

    def __init__(self, id: str, loader: "ViewLoader") -> None:
        super().__init__(id, loader)
        self.places: dict[str, RouterAddress] = {}
        self._floating: set[str] = set()

    @staticmethod
    def wanted(loader: "ViewLoader", needed: Needs) -> Iterable[str]:
        return needed.networks

    def take(self, items: Items, *, is_full: bool) -> None:
        super().take(items, is_full=is_full)
        if is_full:
            self.places.clear()
        for rest, value in items.items():
            folder, _, place = rest.partition("/")
            if folder == "router" and value is None:
                self.places.pop(place, None)
            elif folder == "router" and value is not None:
                self.places[place] = _place(place, value)

    def release(self, is_complete: Callable[[str], bool]) -> list[Change]:
        return list(map(self._with_copies, super().release(is_complete)))

    def leave(self) -> list[Change]:
        return list(map(self._with_copies, super().leave()))

    def _with_copies(self, change: Change) -> Change:
        """Return a floating IP's change as its newest copy, because networks report a move in any order."""
        if change.type is not FloatingAddress:
            return change
        copies = self._loader.floating.pop(change.id, {})
        copies.pop(self.id, None)
        self._floating.discard(change.id)
        if change.value is not None:
            copies[self.id] = change
            self._floating.add(change.id)
        if copies:
            self._loader.floating[change.id] = copies
        return next(reversed(copies.values()), change)

    def _in_view(self) -> Iterator[Subject]:
        return iter(dict.fromkeys((*super()._in_view(), *((FloatingAddress, id) for id in self._floating))))


def _place(place: str, value: bytes) -> RouterAddress:
    """Read a router's place from its record at a network. The router's own source reports errors."""
    router, _, _ = place.partition("/")
    try:
        return RouterAddress(router, decode(RouterInterface, value).address)
    except Invalid:
        return RouterAddress(router, None)


class VrfSource(Source):
    """An index of the networks of a VRF."""

    kind = "VRF"
    prefix_of = keys.vrf.prefix

    @staticmethod
    def wanted(loader: "ViewLoader", needed: Needs) -> Iterable[str]:
        return _own_vrfs(loader.view)


def _own_vrfs(view: View) -> list[str]:
    own = view.sets("ports of network")
    return [name for name in view.sets("vrf") if any(id in own for id in view.members("vrf", name))]


class RouterSource(Source):
    """A router with its interfaces, and its peerings with other routers."""

    kind = "router"
    prefix_of = keys.router.folder

    @staticmethod
    def wanted(loader: "ViewLoader", needed: Needs) -> Iterable[str]:
        return needed.routers


class ServiceSource(Source):
    """A load-balanced service with its backends and their health."""

    kind = "service"
    prefix_of = keys.service.folder

    @staticmethod
    def wanted(loader: "ViewLoader", needed: Needs) -> Iterable[str]:
        return needed.services


class GroupSource(Source):
    """A security group with its rules."""

    rank = 1
    kind = "group"
    prefix_of = keys.group.folder

    @staticmethod
    def wanted(loader: "ViewLoader", needed: Needs) -> Iterable[str]:
        expected = (group for each in loader.view.all(Arrival) for group in each.port.groups)
        return (*loader.view.sets("ports of group"), *expected)

    @staticmethod
    def named_by(record: object) -> Iterable[str]:
        return record.groups if isinstance(record, Port) else ()


class AddressesSource(Source):
    """An address group with its entries."""

    kind = "address group"
    prefix_of = keys.address_group.folder

    @staticmethod
    def wanted(loader: "ViewLoader", needed: Needs) -> Iterable[str]:
        return loader.view.sets("rules by address group")

    @staticmethod
    def named_by(record: object) -> Iterable[str]:
        return (record.address_group,) if isinstance(record, Rule) and record.address_group else ()


class UplinkSource(Source):
    """A source that a host needs once it has uplinks."""

    is_of_host = True

    @staticmethod
    def wanted(loader: "ViewLoader", needed: Needs) -> Iterable[str]:
        return () if loader.view.get(Uplinks, "") is None else (loader.view.host,)


class SnatAddressesSource(UplinkSource):
    """A host's SNAT addresses on external networks."""

    kind = "exits of host"
    prefix_of = keys.exit.prefix


class GatewaysSource(UplinkSource):
    """An index of the routers that use this host for egress, or may do so."""

    kind = "gateways of host"
    prefix_of = keys.gateway_host.prefix

    def routers(self) -> list[str]:
        """Return the routers' ids; until the source is read, those that the view knows."""
        if self.is_read:
            return self.index()
        return [each.id for each in self._view.all(Router) if self.id in gateway_hosts(each)]


def _confined_prefix(_: str) -> str:
    return keys.CONFINED


class ConfinedSource(Source):
    """The rights of all confined hosts. A host whose first record can't be read has none."""

    kind = "confined hosts"
    prefix_of = _confined_prefix
    is_of_host = True

    @staticmethod
    def wanted(loader: "ViewLoader", needed: Needs) -> Iterable[str]:
        return ("",)

    def take(self, items: Items, *, is_full: bool) -> None:
        super().take(items, is_full=is_full)
        for _, host in self._unread:
            if self._view.get(Confinement, host) is None:
                with suppress(Invalid):
                    self._kept.append(Change(Confinement, host, Confinement(host=host)))


_CORE: tuple[type[Source], ...] = (
    NetworkSource,
    VrfSource,
    RouterSource,
    ServiceSource,
    GroupSource,
    AddressesSource,
    SnatAddressesSource,
    GatewaysSource,
    ConfinedSource,
)


def flow_sources() -> tuple[type[Source], ...]:
    """Return the kinds of sources from which flows follow. An agent has more (`agent/feeds/sources.py`)."""
    return *_CORE, *(each for each in FEATURE_SOURCES if each.has_flows)


class ViewLoader:
    """The `sources` of one view, by name; they are of these `kinds`, by default `flow_sources`."""

    def __init__(
        self, view: View, kinds: Sequence[type[Source]] = (), decoder: RecordDecoder | None = None
    ) -> None:
        self.view = view
        self.kinds = kinds or flow_sources()
        self.decoder = decoder or RecordDecoder()
        self.sources: dict[str, Source] = {}
        self.floating: dict[str, dict[str, Change]] = {}
        """The copies of each floating IP, by network, the newest last."""

    def get(self, kind: type[S], id: str) -> S | None:
        """Return a source, while it is open."""
        source = self.sources.get(kind.named(id))
        return source if isinstance(source, kind) else None

    def is_complete(self, name: str) -> bool:
        """Whether the view has all records of a source."""
        source = self.sources.get(name)
        return source is not None and source.is_complete

    def open(self, ids: Iterable[SourceId]) -> list[Source]:
        """Open those of the sources that are not open yet, and return them, by name."""
        new = {name: kind(id, self) for kind, id in ids if (name := kind.named(id)) not in self.sources}
        self.sources |= new
        return [new[name] for name in sorted(new)]

    def in_view(self) -> Iterator[SourceId]:
        """Yield the sources of the records in the view, except for the host's own sources."""
        for source in self.kinds:
            for kind, members in () if source.is_of_host else _records_below(source.prefix_of):
                ids = self.view.ids(kind) if members is None else self.view.sets(members)
                yield from ((source, id) for id in ids)

    def load(self, sources: Sequence[Source], records_below: Callable[[str], Items]) -> set[Key]:
        """Put all records of these sources into the view, without waiting; return the dirty keys."""
        for source in sources:
            source.take(records_below(source.prefix), is_full=True)
        # One batch, because every change recomputes the routing topology.
        return self.view.apply([change for source in sources for change in source.release(lambda _: True)])

    # -- the sources that the view needs

    def needs(self, external: Iterable[str]) -> Needs:
        """Return the needed networks, routers and services; `external`: the host's external networks."""
        gateways = self.get(GatewaysSource, self.view.host)
        needed = needs(
            self.view,
            self.places,
            lambda network: self.on_network(network, "service/", "services"),
            external,
            () if gateways is None else gateways.routers(),
        )
        return self.with_vrfs(needed)

    def with_vrfs(self, needed: Needs) -> Needs:
        """Add the networks of own ports' VRFs; until a VRF is read, those in the view."""
        more: set[str] = set()
        for name in _own_vrfs(self.view):
            source = self.get(VrfSource, name)
            more.update(source.index() if source and source.is_read else self.view.members("vrf", name))
        return replace(needed, joined=needed.joined | more, networks=needed.networks | more)

    def wanted(self, needed: Needs, kinds: Iterable[type[Source]] | None = None) -> set[SourceId]:
        """Return the sources, of all kinds or of these, that the view or a waiting record needs."""
        found: set[SourceId] = set()
        new = {(kind, id) for kind in kinds or self.kinds for id in kind.wanted(self, needed)}
        while new:
            found |= new
            waiting = (self.get(kind, id) for kind, id in new if kind.rank)
            new = {each for source in waiting if source and source.is_waiting for each in source.awaited()}
        return found

    def places(self, network: str) -> Iterable[RouterAddress]:
        """Return the router interfaces on a network; until the network is read, those in the view."""
        if (source := self.get(NetworkSource, network)) is not None and source.is_read:
            return source.places.values()
        interfaces = self.view.members_of(RouterInterface, "interfaces of network", network)
        return [RouterAddress(each.router, each.address) for each in interfaces]

    def on_network(self, network: str, folder: str, known: KeyKind) -> Iterable[str]:
        """Return the ids in a folder of a network's index; until it is read, the view's set `known`."""
        if (source := self.get(NetworkSource, network)) is not None and source.is_read:
            return source.index(folder)
        return self.view.members(known, network)
