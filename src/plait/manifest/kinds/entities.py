"""The entities of a store at one moment, decoded."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Self, TypeVar

from plait.intent.errors import NotFound
from plait.intent.lookup.names import Named, record_key
from plait.model.codec import decode
from plait.model.entities import Entity, Network
from plait.store import keys
from plait.store.api import Item, Put, Reader, Write
from plait.store.kinds import Trait, kinds_with, object_at

E = TypeVar("E", bound=Entity)

_PREFIXES = tuple(dict.fromkeys(kind.prefix for kind in kinds_with(Trait.OF_PROJECT)))
ENTITY_TYPES: Mapping[str, Any] = {
    each.type.kind: each.type for each in kinds_with(Trait.OF_PROJECT) if each.type
}


class Entities:
    """The entities of `project`, and those of other projects except their ports, which may be many."""

    def __init__(self, project: str, items: Mapping[str, Item]) -> None:
        """Raises Invalid for a record that can't be read."""
        self.project = project
        self._of_kind: defaultdict[type[Entity], dict[str, Any]] = defaultdict(dict)
        records = [Put(key, item.value) for key, item in items.items() if key.startswith(_PREFIXES)]
        self._write(each for each in records if not each.key.startswith(keys.PORTS))
        own_ports = tuple(keys.port_prefix(network.id) for network in self.own(Network))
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
        found = self.get(kind, id)
        return found.name if found.project == self.project else f"{found.project}/{found.name}"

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
