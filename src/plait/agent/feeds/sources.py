"""The kinds of sources that an agent follows in the store: each has a prefix there, and records in the view.

    ports of this host   bound/<host>/           Port
    network              net/<n>/                Network, Subnet, FloatingAddress, Publication, the records of
                                                 features; and which routers, services and chains are there
    router               router/<r>/             Router, RouterInterface, Peering
    group                group/<g>/              Group, Rule
    address group        addresses/<a>/entry/    AddressEntry
    service              service/<s>/            Service, Backend, BackendHealth
    chain                chain/<c>/              Chain, Step, MemberHealth
    SNAT addresses       exit/<host>/            Exit
    gateways of host     gateway-host/<host>/    which routers this host is a gateway host of
    external networks    external/               which networks are outside, and where
    metadata of a port   metadata/<port>/        Metadata

Rule 1: one source for each record.
Rule 2: security groups enter the view whole. A security group waits until its chains and the address groups
of its rules were read. A port that moves to groups that were not read yet waits, too, and keeps its present
rules.
Rule 3: an empty snapshot counts as read, so nothing waits for an object that does not exist.
Rule 4: a port leaves this host when its own record is removed or names another host, not when only the copy
below this host is missing.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cache
from typing import ClassVar

from plait.agent.feeds.bindings import put_back
from plait.agent.feeds.records import Records
from plait.model.checks import Invalid
from plait.model.codec import decode
from plait.model.entities import Entity, Network, Port
from plait.model.external import Exit
from plait.model.policy import Group, Rule
from plait.model.routers import Router, RouterInterface
from plait.model.segments import physical_of
from plait.model.view.needs import Place
from plait.model.view.records import Attachment, Change, KeyKind, Uplinks
from plait.model.view.router_peers import gateway_hosts
from plait.model.view.view import View
from plait.store import keys
from plait.store.api import Store
from plait.store.kinds import all_kinds, kind_at

Items = Mapping[str, bytes | None]
"""Values by their keys without the prefix; None: removed."""

Subject = tuple[type[Entity], str]
"""The type and id of a record in the view."""

SourceId = tuple[type["Source"], str]
"""The identity of a source: its kind, and the id of its object."""


class Source:
    """One prefix of the store. `name` is for the gate and for people.

    `take` gets all records at first (`is_full`), then changes, and collects the changes of the view.
    `release` returns them. Sources of lower `rank` release first, because others wait for them.
    """

    rank = 0
    kind = ""
    prefix_of: ClassVar[Callable[[str], str]]
    """Returns the prefix for an id. The kinds of records below it are those of `store/kinds.py`."""

    def __init__(self, id: str, view: View, records: Records) -> None:
        self.id = id
        self.name = self.named(id)
        self.prefix = type(self).prefix_of(id)
        self._view = view
        self._records = records
        self._kept: list[Change] = []
        self._unread: set[Subject] = set()
        self._is_read = False

    @classmethod
    def named(cls, id: str) -> str:
        """The name of the source of that id."""
        return f"{cls.kind} {id}"

    async def checked(self, store: Store, items: Items, *, is_full: bool) -> Items:
        """Return `items` for `take`, completed by records that are missing by mistake. Raises StoreError."""
        return items

    def take(self, items: Items, *, is_full: bool) -> None:
        named = {rest: subject for rest in items if (subject := self._subject(rest)) is not None}
        for rest, subject in named.items():
            change = self._records.change(*subject, items[rest])
            if change is None:
                self._unread.add(subject)
            else:
                self._unread.discard(subject)
                self._kept.append(change)
        if is_full:
            there = set(named.values())
            self._forget(self._unread - there)
            self._kept += [Change(*subject, None) for subject in self._in_view() if subject not in there]
            self._is_read = True

    def release(self, is_complete: Callable[[str], bool]) -> list[Change]:
        """Return the changes that may enter the view now.

        `is_complete(name)`: whether the view has all records of a source.
        """
        kept, self._kept = self._kept, []
        return kept

    @property
    def is_waiting(self) -> bool:
        """Whether `release` has held back any changes."""
        return bool(self._kept)

    @property
    def is_complete(self) -> bool:
        """Whether all records were read and released."""
        return self._is_read and not self.is_waiting

    def leave(self) -> list[Change]:
        """Return the changes that remove the source's records from the view."""
        self._forget(self._unread)
        return [Change(*subject, None) for subject in self._in_view()]

    def _forget(self, unread: set[Subject]) -> None:
        for subject in unread:
            self._records.forget(*subject)
        self._unread = self._unread - unread

    def _subject(self, rest: str) -> Subject | None:
        """Return the type and id of a record, by its key alone; None if the view has no use for it."""
        kind = kind_at(key := self.prefix + rest)
        id = None if kind is None else kind.id_in_view(key)
        return None if kind is None or kind.type is None or id is None else (kind.type, id)

    def _in_view(self) -> Iterator[Subject]:
        """The records of this source in the view."""
        for kind, members in _records_below(type(self).prefix_of):
            if members is not None:
                yield from ((kind, id) for id in self._view.members(members, self.id))
            elif self._view.get(kind, self.id) is not None:
                yield kind, self.id


@cache
def _records_below(prefix_of: Callable[[str], str]) -> list[tuple[type[Entity], KeyKind | None]]:
    """Return the types that a source brings into the view, with their sets; None for the object itself."""
    folder = prefix_of("{").partition("{")[0]
    kinds = (kind for kind in all_kinds() if kind.view_id and kind.prefix == folder)
    return [(kind.type, kind.view_set) for kind in kinds if kind.type is not None]


class PortsSource(Source):
    """The ports of this host."""

    rank = 2
    kind = "ports of host"
    prefix_of = keys.bound_prefix

    async def checked(self, store: Store, items: Items, *, is_full: bool) -> Items:
        if is_full:
            gone = {port.id for port in self._view.all(Port)} - items.keys()
        else:
            gone = {id for id, value in items.items() if value is None}
        missing = [port for id in gone if (port := self._view.get(Port, id)) is not None]
        return {**items, **await put_back(store, self.id, missing)} if missing else items

    def release(self, is_complete: Callable[[str], bool]) -> list[Change]:
        last = {change.id: change for change in self._kept}
        self._kept = [change for change in last.values() if self._has_to_wait(change.value, is_complete)]
        waiting = {change.id for change in self._kept}
        return [change for change in last.values() if change.id not in waiting]

    def groups_waited_for(self) -> set[str]:
        """The security groups of ports whose records in the store have not entered the view yet."""
        ports = [change.value for change in self._kept]
        return {group for port in ports if isinstance(port, Port) for group in port.groups}

    def _has_to_wait(self, port: object, is_complete: Callable[[str], bool]) -> bool:
        # A new port need not wait: it is plugged in now, and comes up once its groups are read.
        if not isinstance(port, Port) or self._view.get(Attachment, port.id) is None:
            return False
        before = self._view.get(Port, port.id)
        new = set(port.groups) - set(before.groups) if before is not None else set()
        return any(not is_complete(GroupSource.named(group)) for group in new)

    def _in_view(self) -> Iterator[Subject]:
        return ((Port, port.id) for port in self._view.all(Port))


class NetworkSource(Source):
    """A network with its subnets; `places`: which routers are there, as far as is known."""

    kind = "network"
    prefix_of = keys.network_prefix

    def __init__(self, id: str, view: View, records: Records) -> None:
        super().__init__(id, view, records)
        self._places: dict[str, Place] = {}
        self._services: set[str] = set()
        self._steps: set[str] = set()

    def take(self, items: Items, *, is_full: bool) -> None:
        super().take(items, is_full=is_full)
        if is_full:
            self._steps.clear()
        for rest, value in items.items():
            kind, _, place = rest.partition("/")
            if kind == "service":
                (self._services.discard if value is None else self._services.add)(place)
            elif kind == "chain":
                (self._steps.discard if value is None else self._steps.add)(place)
            elif kind == "router" and value is None:
                self._places.pop(place, None)
            elif kind == "router" and value is not None:
                self._places[place] = _place(place, value)

    def places(self) -> list[Place]:
        """The router interfaces there; until the network is read, those of the last view."""
        if self._is_read:
            return list(self._places.values())
        return interfaces_known(self._view, self.id)

    def services(self) -> Iterable[str]:
        """The ids of the services there; until the network is read, those of the last view."""
        return self._services if self._is_read else self._view.members("services", self.id)

    def chains(self) -> set[str]:
        """The ids of the chains with a function there; until the network is read, those of the last view."""
        steps = self._steps if self._is_read else self._view.members("steps of network", self.id)
        return {step.partition("/")[0] for step in steps}


class RouterSource(Source):
    """A router with its interfaces, and its peerings with other routers."""

    kind = "router"
    prefix_of = keys.router_prefix


class GroupSource(Source):
    """A security group with its rules."""

    rank = 1
    kind = "group"
    prefix_of = keys.group_prefix

    def release(self, is_complete: Callable[[str], bool]) -> list[Change]:
        awaited = (
            *map(AddressesSource.named, self.addresses_waited_for()),
            *map(ChainSource.named, self.chains_waited_for()),
        )
        return super().release(is_complete) if all(map(is_complete, awaited)) else []

    def chains_waited_for(self) -> set[str]:
        """Chains that the group names in a record which is not in the view yet."""
        groups = (change.value for change in self._kept)
        return {chain for group in groups if isinstance(group, Group) for chain in group.chains}

    def addresses_waited_for(self) -> set[str]:
        """Address groups that rules name which are not in the view yet."""
        rules = (change.value for change in self._kept)
        return {rule.address_group for rule in rules if isinstance(rule, Rule) and rule.address_group}


class AddressesSource(Source):
    """The entries of an address group."""

    kind = "address group"
    prefix_of = keys.address_entry_prefix


class ServiceSource(Source):
    """A load-balanced service with its backends and their health."""

    kind = "service"
    prefix_of = keys.service_prefix


class ChainSource(Source):
    """A chain with its functions, and the health of their members."""

    kind = "chain"
    prefix_of = keys.chain_prefix


class ExitsSource(Source):
    """A host's SNAT addresses on external networks."""

    kind = "exits of host"
    prefix_of = keys.exit_prefix

    def _in_view(self) -> Iterator[Subject]:
        return ((Exit, each.id) for each in self._view.all(Exit))


class _IndexSource(Source):
    """An index in the store, which has nothing for the view but names further sources."""

    def __init__(self, id: str, view: View, records: Records) -> None:
        super().__init__(id, view, records)
        self._entries: set[str] = set()

    def take(self, items: Items, *, is_full: bool) -> None:
        if is_full:
            self._entries.clear()
            self._is_read = True
        for rest, value in items.items():
            (self._entries.discard if value is None else self._entries.add)(rest)


class GatewaysSource(_IndexSource):
    """The routers that use this host for egress, or may do so."""

    kind = "gateways of host"
    prefix_of = keys.gateway_host_prefix

    def routers(self) -> list[str]:
        """The routers' ids; until the source is complete, those that the view knows."""
        if self._is_read:
            return sorted(self._entries)
        return sorted(each.id for each in self._view.all(Router) if self.id in gateway_hosts(each))


def _external_prefix(_: str) -> str:
    return keys.EXTERNAL


class ExternalSource(_IndexSource):
    """The external networks, by their physical network."""

    kind = "external networks"
    prefix_of = _external_prefix

    def networks(self, besides: Iterable[str] = ()) -> list[str]:
        """The ids of networks with an uplink here, or on the physical networks `besides`.

        Until the source is complete, they are those of the view.
        """
        uplinks = self._view.get(Uplinks, "")
        segments = () if uplinks is None else uplinks.ofports
        physicals = {physical_of(name) for name, _ in segments}.union(besides)
        known = {(physical_of(on), each.id) for each in self._view.all(Network) for on in each.segments}
        networks = {each.partition("/")[::2] for each in self._entries} if self._is_read else known
        return sorted({network for physical, network in networks if physical in physicals})


class MetadataSource(Source):
    """The metadata of the guest at a port of this host."""

    kind = "metadata of port"
    prefix_of = keys.metadata_prefix


def of_view(view: View) -> set[SourceId]:
    """Return the sources of the records in the view, except for the host's ports."""
    sources = (
        NetworkSource,
        RouterSource,
        GroupSource,
        AddressesSource,
        ServiceSource,
        ChainSource,
        MetadataSource,
    )
    return {
        (source, id)
        for source in sources
        for kind, members in _records_below(source.prefix_of)
        for id in (view.ids(kind) if members is None else view.sets(members))
    }


def interfaces_known(view: View, network: str) -> list[Place]:
    """The routers on a network of which the view has the interface."""
    members = view.members("interfaces of network", network).values()
    return [Place(each.router, each.address) for each in members if isinstance(each, RouterInterface)]


def _place(place: str, value: bytes) -> Place:
    """Read a router's place from its record at a network. The router's own source reports errors."""
    router, _, _ = place.partition("/")
    try:
        return Place(router, decode(RouterInterface, value).address)
    except Invalid:
        return Place(router, None)
