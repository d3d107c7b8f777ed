"""Address groups."""

from collections.abc import Collection, Mapping

import msgspec
from neutron.db.models import address_group as models

from plait.intent import Intent
from plait.intent.policy.address_groups import canonical
from plait.model.codec import decode
from plait.model.security.policy import AddressEntry, AddressGroup
from plait.store import keys
from plait_neutron.kinds.entities import named
from plait_neutron.sync.kind import Kind, Row
from plait_neutron.sync.parts import Parts


class AddressGroupSpec(msgspec.Struct, frozen=True):
    """The content of an address group."""

    prefixes: frozenset[str]


class AddressGroupKind(Kind[AddressGroupSpec]):
    """Sets of prefixes that rules refer to."""

    name = "address_group"
    model = models.AddressGroup

    def wanted(self, row: Row) -> AddressGroupSpec:
        return AddressGroupSpec(frozenset(canonical(row["addresses"])))

    async def found(self, plait: Intent, ids: Collection[str] | None) -> dict[str, AddressGroupSpec]:
        groups = await plait.address_groups.list() if ids is None else await named(plait, AddressGroup, ids)
        entries = await plait.store.snapshots([keys.entry.prefix(group.id) for group in groups])
        return {
            group.name: AddressGroupSpec(
                frozenset(decode(AddressEntry, item.value).prefix for item in snapshot.items.values())
            )
            for group, snapshot in zip(groups, entries, strict=True)
        }

    async def create(self, plait: Intent, specs: Mapping[str, AddressGroupSpec]) -> None:
        for id, spec in specs.items():
            await plait.address_groups.create(id, sorted(spec.prefixes))

    async def change(self, plait: Intent, id: str, before: AddressGroupSpec, after: AddressGroupSpec) -> None:
        parts = Parts()
        with parts.one():
            await plait.address_groups.add(id, sorted(after.prefixes - before.prefixes))
        with parts.one():
            await plait.address_groups.remove(id, sorted(before.prefixes - after.prefixes))
        parts.raise_refusal()

    async def remove(self, plait: Intent, id: str) -> None:
        await plait.address_groups.delete(id)
