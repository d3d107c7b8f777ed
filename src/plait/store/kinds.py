"""One declaration for each kind of record in the store. All code that handles every kind reads these.

Rule 1: `records_of` returns all records of an object. Creating writes them, changing writes the difference,
deleting removes them, and the audit compares them with the store's. So all four agree on the claims.
Rule 2: an object without a declaration has no records, so it can't be stored past the API's checks.
"""

from collections.abc import Awaitable, Callable, Container, Iterable, Iterator, Sequence
from dataclasses import KW_ONLY, dataclass
from enum import Flag, auto
from functools import cache, cached_property, lru_cache
from operator import itemgetter
from typing import TYPE_CHECKING, Any, TypeVar

from plait.model.checks import Invalid
from plait.model.cluster.grants import Confinement
from plait.model.cluster.pool import AgentlessHost, Controller, PoolMember
from plait.model.codec import decode, encode
from plait.model.compose.applications import Application
from plait.model.engines.docker import DockerNetwork
from plait.model.engines.label_needs import LabelReport
from plait.model.entities import Entity, Health, Host, LiveHost, Network, Port, PortStatus, Subnet, Titled
from plait.model.routing.border import BorderReport
from plait.model.routing.external import FloatingAddress, HostSnatAddresses, Publication, ReservedPorts
from plait.model.routing.routers import Peering, Router, RouterInterface
from plait.model.security.policy import AddressEntry, AddressGroup, Group, Rule
from plait.model.services import Backend, BackendHealth, Service
from plait.model.underlay.mesh import MeshHost
from plait.store import keys, relations
from plait.store.api import Revision, Store, Write
from plait.store.hooks import FEATURE_RECORDS
from plait.store.identity import HeldHost
from plait.store.relations import refers_to

if TYPE_CHECKING:
    from plait.model.view.records import KeyKind

Records = dict[str, bytes]
"""Values by their keys."""
Screen = Callable[[bytes, Confinement], bytes]
"""Returns the part of a confined host's own record that counts (`screens.py`); b"" if none does."""
E = TypeVar("E", bound=Entity)


def screen_of(kind: type[E], believe: Callable[[E, Confinement], E | None]) -> Screen:
    def screen(value: bytes, confinement: Confinement) -> bytes:
        try:
            record = believe(decode(kind, value), confinement)
        except Invalid:
            return b""
        return b"" if record is None else encode(record)

    return screen


def whole_record(value: bytes, confinement: Confinement) -> bytes:
    """The screen of a record that decides nothing about other hosts."""
    return value


def no_record(value: bytes, confinement: Confinement) -> bytes:
    """The screen of a report about a duty that a confined host can't have."""
    return b""


class Trait(Flag):
    """How Plait treats the records of a kind."""

    NONE = 0
    OBJECT = auto()
    """An object's own record. The API checks and logs its changes, and the audit reads it."""
    OF_PROJECT = auto()
    """`plait apply` reads it for its plans."""
    CLAIM = auto()
    """Something that only one object can have, such as a name. It is written with that object."""
    COPY = auto()
    """A copy or an index, whose key contains the id of its object. It is written with that object."""
    LOCAL = auto()
    """It stays out of backups and moves: it is under a lease, or has a meaning only in this store."""
    BUNDLED = auto()
    """It has been reviewed for secrets, and may leave the cluster in a support bundle."""


NONE, OBJECT, CLAIM, COPY = Trait.NONE, Trait.OBJECT, Trait.CLAIM, Trait.COPY
LOCAL, BUNDLED = Trait.LOCAL, Trait.BUNDLED
INTENT = Trait.OBJECT | Trait.OF_PROJECT


@dataclass(frozen=True)
class RecordKind:
    """The records whose keys have a `pattern`; an object's placeholders are the names of its attributes."""

    pattern: str
    traits: Trait
    type: "type[Entity] | None" = None
    """None: the value is plain text, or only its own writer and reader decode it."""
    _: KW_ONLY
    derived: Callable[[Any], Iterable[tuple[str, str | Entity]]] = lambda _: ()
    needs: Callable[[Any], Iterable[str]] = lambda _: ()
    """See `relations.py`."""
    used_as: str = ""
    """The kind's word in the keys of uses (`keys.used`), if its objects use ports, services or networks."""
    release: Callable[[Any, str, Revision], Sequence[Write]] | None = None
    """Returns the writes that take a deleted port or network (its id) out of an object that uses it."""
    refuse_delete: Callable[[Store, Entity], Awaitable[None]] | None = None
    """Raises InUse if an object of this kind needs a security group that is to be deleted."""
    faults: Callable[[Sequence[Entity], Container[str]], Iterable[str]] = lambda objects, keys: ()
    """Yields further findings for the audit, from all objects and all keys of the store."""
    names: str = ""
    """The kind's word in the claims of names, if the objects have names in their project."""
    has_name: Callable[[Any], bool] = lambda _: True
    command: str = ""
    """The command that lists the objects, if that is not their `type.kind`."""
    view_id: str = ""
    """The pattern of the record's id in a host's view, if agents read it into their views."""
    view_set: "KeyKind | None" = None
    """The set of a view that has all such records below one object (`model/view/kinds.py`)."""
    screen: Screen | None = None
    """A feature needs one for each record that hosts write among their own keys."""

    @cached_property
    def prefix(self) -> str:
        """The common beginning of all keys."""
        return self.pattern.partition("{")[0]

    @cached_property
    def folder(self) -> str:
        return folder_of(self.pattern)

    @cached_property
    def fields(self) -> dict[str, int]:
        """The placeholders, each with its position among the segments of a key."""
        return {each[1:-1]: at for at, each in enumerate(self.pattern.split("/")) if each.startswith("{")}

    @cached_property
    def _literals(self) -> tuple[int, Callable[[list[str]], object], object]:
        """The position of the last fixed word, the getter of all fixed words, and these words."""
        segments = self.pattern.split("/")
        places = [at for at, each in enumerate(segments) if not each.startswith("{")]
        return places[-1], itemgetter(*places), itemgetter(*places)(segments)

    def key(self, *values: str) -> str:
        """Return the key with the first of these values for the placeholders; "/" is written as "_"."""
        return self.pattern.format_map(
            {field: value.replace("/", "_") for field, value in zip(self.fields, values, strict=False)}
        )

    def matches(self, segments: list[str]) -> bool:
        last, words_of, words = self._literals
        return last < len(segments) and words_of(segments) == words

    def id_in_view(self, key: str) -> str | None:
        """Return the id that the record has in a view; None if views lack it, or the key is too short."""
        last = self.pattern.count("/")
        segments = key.split("/", last)
        if not self.view_id or len(segments) <= last:
            return None
        values = {field: segments[at] for field, at in self.fields.items()}
        if "prefix" in values:  # An IP prefix is the only value that contains "/".
            values["prefix"] = values["prefix"].replace("_", "/")
        return self.view_id.format_map(values)


# A type's own record comes before its copies, and a key belongs to the first pattern that matches it.
# fmt: off
_CORE = (
    # -- Objects of projects
    RecordKind(keys.network.pattern, INTENT | BUNDLED, Network, names="network",
               derived=relations.of_network, view_id="{id}"),
    RecordKind(keys.subnet.pattern, INTENT | BUNDLED, Subnet, names="subnet",
               needs=refers_to(keys.network("{network}")), view_id="{id}", view_set="subnets"),
    RecordKind(keys.port.pattern, INTENT | BUNDLED, Port, names="port",
               derived=relations.of_port, needs=relations.port_needs),
    RecordKind(keys.router.pattern, INTENT | BUNDLED, Router, names="router",
               derived=relations.of_router, needs=relations.router_needs, view_id="{id}"),
    RecordKind(keys.router_interface.pattern, INTENT | BUNDLED, RouterInterface,
               derived=relations.of_interface,
               needs=refers_to(keys.router("{router}"), keys.subnet("{network}", "{subnet}")),
               view_id="{router}/{subnet}", view_set="interfaces"),
    RecordKind(keys.peering.pattern, INTENT | BUNDLED, Peering,
               derived=relations.of_peering, needs=refers_to(keys.router("{router}"), keys.router("{peer}")),
               view_id="{router}/{peer}", view_set="peerings"),
    RecordKind(keys.group.pattern, INTENT | BUNDLED, Group,
               names="group", has_name=lambda group: not group.is_personal,
               derived=relations.of_group, needs=relations.group_needs, view_id="{id}"),
    RecordKind(keys.rule.pattern, INTENT | BUNDLED, Rule,
               derived=relations.of_rule, needs=relations.rule_needs, view_id="{id}", view_set="rules"),
    RecordKind(keys.address_group.pattern, INTENT | BUNDLED, AddressGroup,
               names="address-group", command="addresses", view_id="{id}"),
    RecordKind(keys.entry.pattern, INTENT | BUNDLED, AddressEntry,
               needs=refers_to(keys.address_group("{group}")),
               view_id="{group}/{prefix}", view_set="entries"),
    RecordKind(keys.service.pattern, INTENT | BUNDLED, Service, names="service",
               derived=relations.of_service, needs=relations.service_needs, view_id="{id}"),
    RecordKind(keys.backend.pattern, INTENT | BUNDLED, Backend,
               derived=relations.of_backend, used_as=Service.kind, needs=relations.backend_needs,
               view_id="{service}/{key}", view_set="backends"),
    RecordKind(keys.backend_health.pattern, INTENT | BUNDLED, BackendHealth,
               needs=refers_to(keys.backend("{service}", "{port}")),
               view_id="{service}/{port}", view_set="healths"),
    RecordKind(keys.floating.pattern, INTENT | BUNDLED, FloatingAddress,
               names=relations.FLOATING, used_as=relations.FLOATING, command="floating",
               derived=relations.of_floating, needs=relations.floating_needs),
    RecordKind(keys.publication.pattern, INTENT | BUNDLED, Publication,
               names=relations.PUBLICATION, used_as=relations.PUBLICATION, command="published",
               derived=relations.of_publication, needs=relations.publication_needs),
    RecordKind(keys.docker.pattern, INTENT | BUNDLED, DockerNetwork,
               derived=relations.of_docker, needs=relations.docker_needs),
    RecordKind(keys.application.pattern, INTENT | BUNDLED, Application, names="application",
               derived=lambda record: [(keys.placement(record.project, record.id), record)]),

    # -- Objects of the cluster
    RecordKind(keys.inventory.pattern, OBJECT | BUNDLED, Host),
    RecordKind(keys.agentless.pattern, OBJECT | BUNDLED, AgentlessHost,
               needs=refers_to(keys.inventory("{name}"))),
    RecordKind(keys.controller.pattern, OBJECT | LOCAL | BUNDLED, Controller),
    RecordKind(keys.pool_member.pattern, OBJECT | BUNDLED, PoolMember, command="controller"),
    RecordKind(keys.mesh_host.pattern, OBJECT | BUNDLED, MeshHost, derived=relations.of_mesh_host),
    RecordKind(keys.exit.pattern, OBJECT | BUNDLED, HostSnatAddresses,
               derived=relations.of_exit, needs=relations.exit_needs, view_id="{network}/{host}"),

    # -- Copies below the prefixes that agents follow
    RecordKind(keys.bound.pattern, COPY | BUNDLED, Port, view_id="{id}"),
    RecordKind(keys.migrating.pattern, COPY | BUNDLED, Port),
    RecordKind(keys.router_on_network.pattern, COPY | BUNDLED, RouterInterface),
    RecordKind(keys.service_on_network.pattern, COPY | BUNDLED),
    RecordKind(keys.floating_of_network.pattern, COPY | BUNDLED, FloatingAddress,
               view_id="{id}", view_set="floating of network"),
    RecordKind(keys.publication_on_network.pattern, COPY | BUNDLED, Publication,
               view_id="{id}", view_set="publications"),
    RecordKind(keys.placement.pattern, COPY | BUNDLED, Application),
    RecordKind(keys.external.pattern, COPY | BUNDLED),
    RecordKind(keys.vrf.pattern, COPY | BUNDLED),
    RecordKind(keys.gateway_host.pattern, COPY | BUNDLED),

    # -- Claims and indexes
    RecordKind(keys.name.pattern, CLAIM | BUNDLED),
    RecordKind(keys.ALLOCATIONS + "{what}", CLAIM | BUNDLED),
    RecordKind(keys.used.pattern, CLAIM | BUNDLED),
    RecordKind(keys.TITLED + "{what}", COPY | BUNDLED),
    RecordKind(keys.member.pattern, COPY | BUNDLED),
    RecordKind(keys.containers.pattern, COPY | BUNDLED),
    RecordKind(keys.called.pattern, COPY | BUNDLED),
    RecordKind(keys.address_pairs.pattern, COPY | BUNDLED),
    RecordKind(keys.reference.pattern, COPY | BUNDLED),
    RecordKind(keys.asked.pattern, COPY | BUNDLED),
    RecordKind(keys.gateway.pattern, COPY | BUNDLED),
    RecordKind(keys.docked.pattern, COPY | BUNDLED),
    RecordKind(keys.cursor.pattern, BUNDLED),
    RecordKind(keys.spare.pattern, BUNDLED),

    # -- Reports of hosts
    RecordKind(keys.host.pattern, LOCAL | BUNDLED, LiveHost),
    RecordKind(keys.health.pattern, LOCAL | BUNDLED, Health),
    RecordKind(keys.held.pattern, LOCAL | BUNDLED, HeldHost),
    RecordKind(keys.written.pattern, LOCAL | BUNDLED),
    RecordKind(keys.epoch.pattern, LOCAL | BUNDLED),
    RecordKind(keys.accepted.pattern, LOCAL | BUNDLED),
    RecordKind(keys.standby.pattern, LOCAL | BUNDLED),
    RecordKind(keys.traefik.pattern, LOCAL),
    RecordKind(keys.container.pattern, LOCAL),
    RecordKind(keys.label_needs.pattern, LOCAL | BUNDLED, LabelReport),
    RecordKind(keys.status.pattern, BUNDLED, PortStatus),
    RecordKind(keys.reach.pattern, BUNDLED),
    RecordKind(keys.announced.pattern, BUNDLED),
    RecordKind(keys.LISTED + "{what}", LOCAL | BUNDLED),
    RecordKind(keys.foreign.pattern, LOCAL | BUNDLED, BorderReport),
    RecordKind(keys.problems.pattern, LOCAL | BUNDLED),
    RecordKind(keys.observed.pattern, LOCAL),

    # -- The cluster's own state
    RecordKind(keys.STORE + "{what}", LOCAL | BUNDLED),
    RecordKind(keys.confined.pattern, LOCAL | BUNDLED, Confinement, view_id="{host}"),
    RecordKind(keys.CLUSTER + "{what}", LOCAL),
    RecordKind(keys.ROOT + "reserved/{what}", BUNDLED, ReservedPorts),
    RecordKind(keys.admitted.pattern, LOCAL | BUNDLED),
    RecordKind(keys.claim.pattern, LOCAL | BUNDLED),
    RecordKind(keys.elected.pattern, LOCAL | BUNDLED),
    RecordKind(keys.observation.pattern, LOCAL),
    RecordKind(keys.ACCEPTED_PROBLEMS, BUNDLED),
    RecordKind(keys.expected.pattern, BUNDLED),
    RecordKind(keys.rekey.pattern, BUNDLED),
    RecordKind(keys.leftover.pattern, BUNDLED),
    RecordKind(keys.swarm("{pool}", "{address}"), BUNDLED),
    RecordKind(keys.swarm_catalog.pattern, NONE),
    RecordKind(keys.service_labels.pattern, NONE),
    RecordKind(keys.api_token.pattern, NONE),
    RecordKind(keys.GOSSIP_KEYS, NONE),
)
# fmt: on


def folder_of(key: str) -> str:
    """Return the first word of a key behind the root."""
    return key.removeprefix(keys.ROOT).partition("/")[0]


def all_kinds() -> Iterator[RecordKind]:
    """Yield the core's kinds, and then the features', which are imported only if the caller gets that far."""
    yield from _CORE
    for kinds in FEATURE_RECORDS:
        yield from kinds


_OF_TYPE = {kind.type: kind for kind in reversed(_CORE)}


@cache
def _all_by_type() -> dict[type[Entity] | None, RecordKind]:
    return {kind.type: kind for kind in reversed([*all_kinds()])}


@lru_cache(maxsize=256)
def _in_folder(folder: str) -> list[RecordKind]:
    return [kind for kind in all_kinds() if kind.folder == folder]


def kinds_with(traits: Trait) -> list[RecordKind]:
    """Return the kinds that have any of these traits."""
    return [kind for kind in all_kinds() if kind.traits & traits]


def kind_of(type: type[Entity]) -> RecordKind:
    """Return the kind of a type's own records. Raises KeyError if it has no declaration."""
    return _OF_TYPE.get(type) or _all_by_type()[type]


def kind_at(key: str) -> RecordKind | None:
    """Return the kind of the record at a key; None if this version knows none."""
    segments = key.split("/")
    return next((kind for kind in _in_folder(folder_of(key)) if kind.matches(segments)), None)


def has_trait(key: str, traits: Trait) -> bool:
    """Whether the record at a key has any of these traits."""
    if not _any_in_folder(folder_of(key), traits):
        return False
    return (kind := kind_at(key)) is not None and bool(kind.traits & traits)


@lru_cache(maxsize=256)
def _any_in_folder(folder: str, traits: Trait) -> bool:
    return any(kind.traits & traits for kind in _in_folder(folder))


def type_at(key: str) -> type[Entity] | None:
    """Return the type of the object, copy or report at a key."""
    return None if (kind := kind_at(key)) is None else kind.type


def object_at(key: str) -> type[Entity] | None:
    """Return the type of the object whose own record has this key; None for copies, claims and reports."""
    return kind.type if (kind := kind_at(key)) is not None and OBJECT in kind.traits else None


def key_of(thing: Entity) -> str:
    """Return the key of an object's own record."""
    kind = kind_of(type(thing))
    return kind.key(*(getattr(thing, field) for field in kind.fields))


def records_of(thing: Any) -> Records:
    """Return all records of an object: its own first, then its claims, copies and indexes."""
    kind, own = kind_of(type(thing)), encode(thing)
    records = {key_of(thing): own}
    if kind.names and kind.has_name(thing):
        records[keys.name(kind.names, thing.project, thing.name)] = thing.id.encode()
    if isinstance(thing, Titled) and thing.title:
        records[keys.titled(thing.kind, thing.project, thing.title, thing.id)] = thing.name.encode()
    for key, value in kind.derived(thing):
        records[key] = value.encode() if isinstance(value, str) else own if value is thing else encode(value)
    return records


def records_of_all(things: Iterable[Entity]) -> Records:
    """Return the records of several objects, in their order."""
    return {key: value for thing in things for key, value in records_of(thing).items()}
