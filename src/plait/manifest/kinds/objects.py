"""A project's entities in the store, and its objects as files describe them, with names in place of ids.

An object from a file and one from the store are equal if there is nothing to change.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from operator import attrgetter
from typing import Any, ClassVar, NamedTuple, Self, TypeVar

from plait.fields.table import Limits, fields_of, settings_of
from plait.intent import Intent
from plait.intent.errors import NotFound
from plait.intent.lookup.names import Named, qualified_name, record_key
from plait.intent.networks.qos import QosChange
from plait.model import checks, spelling
from plait.model.codec import decode
from plait.model.engines.containers import ContainerIndex
from plait.model.entities import Entity, Network, Port, PortAnnex
from plait.model.routing import host_uplink
from plait.model.routing.topology import span
from plait.store import keys
from plait.store.api import Item, Put, Reader, Write
from plait.store.kinds import Trait, kinds_with, object_at

E = TypeVar("E", bound=Entity)

_PREFIXES = tuple(dict.fromkeys(kind.prefix for kind in kinds_with(Trait.OF_PROJECT)))
ENTITY_TYPES: Mapping[str, Any] = {
    each.type.kind: each.type for each in kinds_with(Trait.OF_PROJECT) if each.type
}
HOST_UPLINK = f"{host_uplink.PROJECT}/{host_uplink.NAME}"


class Entities:
    """The entities of `project`, and those of other projects except their ports, which may be many."""

    def __init__(self, project: str, items: Mapping[str, Item]) -> None:
        """Raises Invalid for a record that can't be read."""
        self.project = project
        self._of_kind: defaultdict[type[Entity], dict[str, Any]] = defaultdict(dict)
        records = [Put(key, item.value) for key, item in items.items() if key.startswith(_PREFIXES)]
        self._write(each for each in records if not each.key.startswith(keys.PORTS))
        own_ports = tuple(keys.port.prefix(network.id) for network in self.own(Network))
        self._write(each for each in records if each.key.startswith(own_ports))

    @classmethod
    async def read(cls, store: Reader, project: str) -> Self:
        """Read them at one revision."""
        snapshots = await store.snapshots(_PREFIXES)
        return cls(project, {key: item for each in snapshots for key, item in each.items.items()})

    @classmethod
    def of(cls, project: str, records: Mapping[str, Entity]) -> Self:
        """Return the entities that consist of these decoded records."""
        made = cls(project, {})
        for key, each in records.items():
            made._of_kind[type(each)][key] = each
        return made

    def records(self) -> dict[str, Entity]:
        """Return all entities by their keys."""
        return {key: each for found in self._of_kind.values() for key, each in found.items()}

    def after(self, writes: Iterable[Write]) -> "Entities":
        """Return the entities that the store has after these writes."""
        later = Entities(self.project, {})
        later._of_kind.update({kind: dict(found) for kind, found in self._of_kind.items()})
        later._write(each for each in writes if each.key.startswith(_PREFIXES))
        return later

    def all(self, kind: type[E]) -> Iterable[E]:
        return self._of_kind[kind].values()

    def own(self, kind: type[Named]) -> Iterator[Named]:
        return (each for each in self.all(kind) if each.project == self.project)

    def at(self, kind: type[E], key: str) -> E | None:
        return self._of_kind[kind].get(key)

    def get(self, kind: type[Named], id: str) -> Named:
        """Return the entity that another one refers to. Raises NotFound."""
        found = self.at(kind, record_key(kind, id) or "")
        if found is None:
            raise NotFound(f"a record refers to {kind.kind} {id}, which does not exist", "run 'plait audit'")
        return found

    def names(self, kind: type[Named]) -> dict[str, str]:
        """Return the names of the project's own entities, by id."""
        return {each.id: each.name for each in self.own(kind)}

    def name(self, kind: type[Named], id: str) -> str:
        """Return NAME, or PROJECT/NAME for an entity of another project. Raises NotFound."""
        return qualified_name(self.get(kind, id), project=self.project)

    def _write(self, writes: Iterable[Write]) -> None:
        for write in writes:
            kind = object_at(write.key)
            if kind is not None and isinstance(write, Put):
                self._of_kind[kind][write.key] = decode(kind, write.value)
            elif kind is not None:
                self._of_kind[kind].pop(write.key, None)


def decoded(writes: Iterable[Write]) -> dict[str, Entity | None]:
    """Return the entities that writes leave behind, by their keys; None is a deleted one."""
    return {
        write.key: decode(kind, write.value) if isinstance(write, Put) else None
        for write in writes
        if write.key.startswith(_PREFIXES) and (kind := object_at(write.key)) is not None
    }


class ObjectKey(NamedTuple):
    """The identity of an object in its project. `owner` names the object that it is a part of."""

    kind: str
    name: str
    owner: str = ""

    def __str__(self) -> str:
        return f"{self.kind} {self.name}".rstrip() + (f" of {self.owner}" if self.owner else "")


@dataclass(frozen=True, kw_only=True)
class ManifestObject:
    """An object. Methods that take an `Intent` raise IntentError and Invalid."""

    kind: ClassVar[str]
    section: ClassVar[str]
    """The key under which files have objects of this kind."""
    entity: ClassVar[Any]
    """The type of the objects' records, if they have their own."""
    part_of: ClassVar[str] = ""
    """The kind of the object that has this section; "": the file itself."""
    shorthand: ClassVar[str] = ""
    """The field or section that may be written in place of the whole object."""
    is_single: ClassVar[bool] = False
    """Whether the section is one object, and no list."""
    is_whole: ClassVar[bool] = False
    """Whether fields that are left out have their defaults, because they only have a meaning together."""
    exposes: ClassVar[bool] = False
    """Whether the object passes an endpoint's traffic to others, so it is created last and deleted first."""
    is_endpoint: ClassVar[bool] = False
    """Whether the object is a port or consists of ports, so that its users depend on running endpoints."""
    can_be_lifted: ClassVar[bool] = False
    """Whether a feature's object may be deleted for a moment, so that another one gets its claims."""
    fixed: ClassVar[tuple[str, ...] | None] = None
    """The attributes that `update` can't change; None if it can change none."""
    unordered: ClassVar[tuple[str, ...]] = ()
    """The attributes whose order and repetitions have no meaning."""

    owner: str = ""
    id: str = field(default="", compare=False)
    """The id in the store, for kinds whose objects may have no name."""

    @property
    def label(self) -> str:
        """The text that distinguishes the object from the others of its section; usually its shorthand."""
        return str(getattr(self, self.shorthand))

    @cached_property
    def key(self) -> ObjectKey:
        return ObjectKey(self.kind, self.label, self.owner)

    @cached_property
    def needs(self) -> Mapping[ObjectKey, str]:
        """The objects of the project that it refers to, each with the field that names it."""
        return dict(self._references())

    def _references(self) -> Iterator[tuple[ObjectKey, str]]:
        if self.part_of:
            yield ObjectKey(self.part_of, self.owner), ""
        for name, each in fields_of(type(self)).items():
            if each.refers_to and (value := getattr(self, each.attribute)):
                names = value if each.is_list else (value,)
                yield from ((ObjectKey(each.refers_to, one), name) for one in names if "/" not in one)

    @property
    def leader(self) -> ObjectKey | None:
        """The object whose statement also describes this one, or deletes it."""
        return None

    def claims(self) -> Iterable[tuple[str, str]]:
        """Return the addresses that it asks for, each behind its network; a VNI is behind ""."""
        return ()

    @property
    def opens(self) -> str | None:
        """The traffic that a feature's object lets pass, as a sentence without a subject."""
        return None

    @property
    def closes(self) -> str | None:
        """The traffic that a feature's object restricts by its existence, likewise."""
        return None

    def without(self, deleted: ObjectKey, *, returns: bool) -> Self | None:
        """Return the object as the deletion of one that it needs leaves it; None if that is of no concern.

        `returns`: the deleted object is going to be created again.
        """
        return None

    # -- from the store and from files

    @classmethod
    def stored(cls, entities: Entities) -> Iterator[Self]:
        """Yield the project's objects of this kind."""
        return (cls.of(each, entities, owner=owner) for owner, each in cls._records(entities))

    @classmethod
    def _records(cls, entities: Entities) -> Iterator[tuple[str, Any]]:
        """Yield the project's records, each behind the name of its owner."""
        if not cls.part_of:
            return (("", each) for each in entities.own(cls.entity))
        # The last word of the owner's kind is the record's attribute with the owner's id.
        owners, owner_of = entities.names(ENTITY_TYPES[cls.part_of]), attrgetter(cls.part_of.split()[-1])
        return ((owners[id], each) for each in entities.all(cls.entity) if (id := owner_of(each)) in owners)

    @classmethod
    def of(cls, record: Any, entities: Entities, /, **values: Any) -> Self:
        """Return the object of a record. `values` are those that do not follow from the table of fields."""
        for each in fields_of(cls).values():
            if each.attribute in values:
                continue
            if each.type is Limits:
                values[each.attribute] = Limits.of(record.qos)
            elif each.refers_to:
                name_of = partial(entities.name, ENTITY_TYPES[each.refers_to])
                values[each.attribute] = each.map(name_of, each.of(record))
            elif each.stored is not None:
                values[each.attribute] = each.of(record)
        if issubclass(cls, NamedObject):
            values["name"] = record.name
        return cls(**values)

    @classmethod
    def own_ports(cls, entities: Entities) -> Iterable[str]:
        """Return the names of the ports that the stored objects of this kind create, change and delete."""
        return ()

    @property
    def own_port(self) -> "ManifestObject | None":
        """The port that it creates and deletes, as far as other objects need to know it beforehand."""
        return None

    def review(self, intent: Intent, project: Entities) -> Iterable[Exception]:
        """Return the errors with which a command would refuse it. A file only gets them as warnings."""
        return ()

    def without_cluster(self) -> Self:
        """Return the object for `plait validate`, with the values that only a cluster could choose."""
        return self

    def identified(self, world: "ObjectIndex") -> Iterable[Self]:
        """Return the objects that a file means by this one, each with its final key. Raises Invalid."""
        return (self,)

    def settled(self) -> Self:
        """Return a stored object without the interim values of an unfinished change."""
        return self

    def inheritance(self, wanted: Self, world: "ObjectIndex") -> Self:
        """Return a stored object without the chosen values that `wanted` can't keep."""
        return self

    def canonical(self, world: "ObjectIndex") -> Self:
        """Return the object as `stored` will yield it. `world` still has its predecessor. Raises Invalid."""
        sets: dict[str, Any] = {name: tuple(sorted(set(getattr(self, name)))) for name in self.unordered}
        return replace(self, **sets) if sets else self

    def shortened(self, world: "ObjectIndex") -> Self:
        """Return a stored object without the values that `canonical` would fill in."""
        return self

    # -- to the store

    async def create(self, intent: Intent) -> str | None:
        """Create the object; return its `id` if it needs one."""
        raise NotImplementedError

    def can_update(self, before: Self) -> bool:
        """Whether `update` can make this object of `before`; else that is deleted, and this created."""
        fixed = self.fixed
        return fixed is not None and all(getattr(self, name) == getattr(before, name) for name in fixed)

    async def update(self, intent: Intent, before: Self) -> None:
        raise NotImplementedError

    async def delete(self, intent: Intent) -> None:
        raise NotImplementedError


@dataclass(frozen=True, kw_only=True)
class NamedObject(ManifestObject):
    """An object whose section is a mapping by names."""

    collection: ClassVar[str]
    """The attribute of `Intent` that creates, changes and deletes the objects."""
    fixed: ClassVar[tuple[str, ...]] = ()

    name: str

    @classmethod
    def check_name(cls, name: str) -> None:
        """Raise Invalid for a key of the section that can't name such an object."""
        checks.name(name, cls.kind)

    @property
    def label(self) -> str:
        return self.name

    async def create(self, intent: Intent) -> None:
        await getattr(intent, self.collection).create(self.name, **settings_of(self))

    async def update(self, intent: Intent, before: Self) -> None:
        await getattr(intent, self.collection).set(self.name, **settings_of(self, but=self.fixed))

    async def delete(self, intent: Intent) -> None:
        await getattr(intent, self.collection).delete(self.name)


class AnnexFields:
    """The base of the table of a port's annex. The port has a field of this type, named after the annex."""

    annex: ClassVar[type[PortAnnex]]
    help: ClassVar[str]

    @classmethod
    def of(cls, record: Any) -> Self:
        raise NotImplementedError

    def record(self) -> PortAnnex:
        """Return the annex to be stored. Raises Invalid."""
        raise NotImplementedError

    @classmethod
    async def store(cls, intent: Intent, port: str, value: Self | None) -> None:
        """Set the annex of an existing port, or remove it."""
        raise NotImplementedError

    def warning(self) -> str | None:
        """Return the probable mistake in a valid value, if it has one."""
        return None


Objects = Mapping[ObjectKey, ManifestObject]
T = TypeVar("T", bound=ManifestObject)


def owners_of_ports(objects: Iterable[ManifestObject]) -> dict[ObjectKey, ObjectKey]:
    """Return the object that each `own_port` belongs to. A reference to such a port needs that object."""
    return {port.key: each.key for each in objects if (port := each.own_port) is not None}


class ObjectIndex:
    """Objects of a project by kind and owner, for those that refer to them."""

    def __init__(self, objects: Iterable[ManifestObject], ports: Iterable[Port] = ()) -> None:
        self.running = ContainerIndex(ports)
        """The containers among the stored `ports`."""
        self.stated: set[ObjectKey] = set()
        """The objects that files describe."""
        self.own_ports: dict[ObjectKey, Any] = {}
        """The `own_port` of each object that has one. Others may refer to it before it is stored."""
        self._sections: defaultdict[tuple[str, str], dict[str, Any]] = defaultdict(dict)
        for each in objects:
            self.put(each)
        self._at_first = {section: set(found) for section, found in self._sections.items()}

    def __contains__(self, key: ObjectKey) -> bool:
        return key.name in self._sections[key.kind, key.owner] or key in self.own_ports

    def __iter__(self) -> Iterator[ManifestObject]:
        return iter([each for section in self._sections.values() for each in section.values()])

    def section(self, kind: type[T], owner: str = "") -> dict[str, T]:
        """Return the objects of a kind and an owner, by their labels."""
        return self._sections[kind.kind, owner]

    def has_lost(self, kind: type[ManifestObject], owner: str) -> bool:
        """Whether an object that a section had at first is missing now."""
        return not self._at_first.get((kind.kind, owner), set()) <= self.section(kind, owner).keys()

    def put(self, thing: ManifestObject) -> None:
        self._sections[thing.kind, thing.owner][thing.key.name] = thing
        if (port := thing.own_port) is not None:
            self.own_ports[port.key] = port


def external(network: str, world: ObjectIndex) -> str:
    """Return the name of an external network. `host` is the host uplink, unless the project has its own."""
    is_uplink = network == host_uplink.NAME and ObjectKey("network", network) not in world
    return HOST_UPLINK if is_uplink else network


def differing(wanted: Mapping[str, Any], present: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings that have to be changed."""
    return {name: value for name, value in wanted.items() if value != present[name]}


def qos_change(limits: Limits) -> QosChange:
    """Return the change that turns any rate limits into these."""
    ingress, egress = (
        None if each is None else spelling.rate(each) for each in (limits.ingress, limits.egress)
    )
    return QosChange(ingress=ingress, egress=egress, dscp=limits.dscp)


def covers(prefix: str, address: str) -> bool:
    return span(prefix).covers(span(address))
