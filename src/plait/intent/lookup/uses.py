"""Uses of a port or service: the floating IPs, published ports, backends, and objects of features.

Each use has a key below its target (`keys.used`), by which it is found.
Rule 1: adding a use of a port compares the port's record, and that its uses are as they were read.
Rule 2: removing a port, or one of its addresses, compares the same.

So no object refers to a missing port.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TypeVar

import msgspec

from plait.intent.errors import InUse, counted, some
from plait.model.codec import decode, encode
from plait.model.entities import Entity, Port
from plait.model.routing.external import FloatingAddress, Publication
from plait.model.services import Backend
from plait.store import keys
from plait.store.api import (
    Compare,
    Delete,
    KeyAt,
    PrefixUnchanged,
    Put,
    Revision,
    Snapshot,
    Store,
    Write,
)
from plait.store.kinds import all_kinds, kind_of, records_of
from plait.store.reads import read_all
from plait.store.relations import SUBPORT

E = TypeVar("E", bound=Entity)


class Use(msgspec.Struct, frozen=True):
    """One object that uses a port or service; `key` is its main record, read at `revision`."""

    thing: Entity
    key: str
    revision: Revision
    of: str
    """The id of the port or service; a feature's object may also use a network."""

    def release(self) -> Sequence[Write]:
        """Return the writes that release a floating IP or a feature's object, or remove the use."""
        match self.thing:
            case FloatingAddress() as before:
                after = records_of(released(before))
                removed = records_of(before).keys() - after.keys()
                return [Put(self.key, after[self.key]), *(Delete(key) for key in sorted(removed))]
            case Publication() as publication:
                return [Delete(key) for key in records_of(publication)]
            case Backend() as backend:
                health = keys.backend_health(backend.service, backend.key)
                return [Delete(key) for key in (*records_of(backend), health)]
        release = kind_of(type(self.thing)).release
        assert release is not None
        return release(self.thing, self.of, self.revision)


@dataclass(frozen=True, slots=True)
class Uses:
    """All uses of one port or service; `unchanged` holds while no use is added.

    `subports`: ids of the ports whose parent it is, by VLAN tag.
    """

    found: tuple[Use, ...]
    unchanged: Compare
    subports: Mapping[int, str] = field(default_factory=dict)

    @property
    def floating(self) -> tuple[FloatingAddress, ...]:
        return self.by(FloatingAddress)

    @property
    def publications(self) -> tuple[Publication, ...]:
        return self.by(Publication)

    @property
    def backends(self) -> tuple[Backend, ...]:
        return self.by(Backend)

    def by(self, kind: type[E]) -> tuple[E, ...]:
        """Return the users of one type."""
        return tuple(each.thing for each in self.found if isinstance(each.thing, kind))

    @property
    def compares(self) -> tuple[Compare, ...]:
        """Return compares that hold while all uses are as they were read and no other exists."""
        return (self.unchanged, *(KeyAt(each.key, each.revision) for each in self.found))


def released(floating: FloatingAddress) -> FloatingAddress:
    """Return the floating IP without its port."""
    return msgspec.structs.replace(floating, port=None, port_network=None, inside=None)


async def uses_of(store: Store, id: str) -> Uses:
    """Return the uses of the port or service with that id."""
    return (await uses_of_all(store, [id]))[id]


async def uses_of_all(store: Store, ids: Sequence[str]) -> Mapping[str, Uses]:
    """As `uses_of`, for some (`MAX_COMMIT_OPS` at most), in one read if they have no uses."""
    snapshots = await store.snapshots([keys.used.prefix(id) for id in ids])
    wanted = {id: list(_records_of(id, found)) for id, found in zip(ids, snapshots, strict=True)}
    items = await read_all(store, [key for of_one in wanted.values() for key, _ in of_one])
    return {
        id: Uses(
            tuple(
                Use(decode(kind, item.value), key, item.revision, id)
                for key, kind in wanted[id]
                if (item := items.get(key))
            ),
            PrefixUnchanged(keys.used.prefix(id), found.revision),
            _subports(id, found),
        )
        for id, found in zip(ids, snapshots, strict=True)
    }


async def readdressed(store: Store, before: Port, after: Port) -> tuple[list[Compare], list[Write]]:
    """Update the port's services when its addresses change.

    Raises InUse if a removed address is in use. Reads nothing if the addresses stay.
    """
    if (before.ips, before.shared_ips) == (after.ips, after.shared_ips):
        return [], []
    uses = await uses_of(store, before.id)
    _refuse_lost(uses, before, after)
    writes: list[Write] = [
        Put(use.key, encode(msgspec.structs.replace(use.thing, ips=after.ips)))
        for use in uses.found
        if isinstance(use.thing, Backend)
    ]
    return list(uses.compares), writes


def _refuse_lost(uses: Uses, port: Port, after: Port) -> None:
    """Raise InUse if an object uses an address that the port no longer has."""
    lost = {*port.ips, *port.shared_ips} - {*after.ips, *after.shared_ips}
    for floating in uses.floating:
        if floating.inside in lost:
            raise InUse(
                f"floating IP {floating.address} is assigned to {floating.inside} of port {port.name!r}",
                f"run 'plait floating release {floating.name}' first",
            )
    published = [each for each in uses.publications if lost & set(each.inside)]
    refuse_published(f"port {port.name!r} would lose addresses of", published)
    if uses.backends and not after.ips:
        raise InUse(
            f"port {port.name!r} is behind {counted(len(uses.backends), 'service')}, which need an address",
            f"run 'plait backend remove SERVICE {port.name}' first",
        )


def refuse_published(problem: str, published: Sequence[Publication], *, or_else: str = "") -> None:
    """Raise InUse if there are published ports. They end the sentence that `problem` begins."""
    if published:
        called = some("published port", [f"{each.number}/{each.protocol}" for each in published])
        raise InUse(f"{problem} {called}", f"run 'plait unpublish {published[0].name}' first{or_else}")


def count_users(id: str, found: Snapshot) -> int:
    """Return the number of a port's uses in a reading of their keys, without its subports."""
    return len(found.items) - len(_subports(id, found))


def _records_of(id: str, found: Snapshot) -> Iterable[tuple[str, type[Entity]]]:
    """Yield the keys of the objects that use a port or service, each with its kind."""
    for key in found.items:
        word, _, used_by = key.removeprefix(keys.used.prefix(id)).partition("/")
        user = next((kind for kind in all_kinds() if kind.used_as == word), None)
        if user is not None and user.type is not None:
            yield user.key(used_by, id), user.type


def _subports(id: str, found: Snapshot) -> dict[int, str]:
    prefix = keys.used.prefix(id, SUBPORT)
    tagged = ((key.removeprefix(prefix), item) for key, item in found.items.items() if key.startswith(prefix))
    return {int(vlan): item.value.decode() for vlan, item in tagged}
