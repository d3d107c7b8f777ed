"""Address groups: named sets of prefixes that rules can refer to.

Writing an entry compares the group's own record; a group can be deleted only while no rule refers to it
(`keys.reference`).
"""

from collections.abc import Sequence
from functools import partial

from msgspec import UNSET, UnsetType

from plait.intent.commit.transactions import (
    Failed,
    Plan,
    carry_out,
    gone,
    in_flight,
    plan_creation,
    plan_deletion,
    remove_all,
)
from plait.intent.errors import InUse, NotFound
from plait.intent.lookup import names
from plait.intent.objects import NamedObjects
from plait.intent.policy.groups import group_called
from plait.model import checks
from plait.model.security.policy import AddressEntry, AddressGroup
from plait.store import keys
from plait.store.api import ABSENT, KeyAt, PrefixUnchanged, Put, Write
from plait.store.kinds import records_of_all
from plait.store.reads import portions, read_all, read_below, read_item


class AddressGroups(NamedObjects[AddressGroup]):
    """The address groups of one project."""

    kind = AddressGroup
    _prefix = keys.ADDRESS_GROUPS

    async def create(self, name: str, prefixes: Sequence[str] = (), *, title: str = "") -> AddressGroup:
        """A new address group; with `prefixes` they are added after it is made. Raises Taken, Invalid."""
        parsed = canonical(prefixes)

        async def make(failed: Failed) -> Plan[AddressGroup]:
            await self._refuse_taken(name, failed)
            group = AddressGroup(id=names.new_id(), name=name, project=self.project, title=title)
            # Rules refer to groups and address groups by id alone.
            return plan_creation(group, KeyAt(keys.group(group.id), ABSENT))

        group = await carry_out(self.store, make, f"address group {name!r}")
        if parsed:
            await self.add(group.id, parsed)
        return group

    async def entries(self, ref: str) -> list[str]:
        """The prefixes of an address group, in order of family and address. Raises NotFound."""
        group = await self.get(ref)
        entries = await read_below(self.store, AddressEntry, keys.entry.prefix(group.id))
        prefixes = [checks.prefix(each.prefix) for each in entries]
        ordered = sorted(prefixes, key=lambda each: (each.version, int(each.network_address), each.prefixlen))
        return [str(each) for each in ordered]

    async def set(
        self, ref: str, *, name: str | UnsetType = UNSET, title: str | UnsetType = UNSET
    ) -> AddressGroup:
        """Change the given fields. Raises NotFound, Taken, Invalid."""
        return await self._update(ref, {"name": name, "title": title})

    async def add(self, ref: str, prefixes: Sequence[str]) -> int:
        """Put prefixes or addresses in, many to a commit; how many they are. Raises NotFound, Invalid.

        All are checked before the first is written; those that are in it already stay.
        """
        parsed = canonical(prefixes)
        group = await self.get(ref)
        entries = records_of_all(AddressEntry(group=group.id, prefix=prefix) for prefix in parsed)
        await self._write(group, [Put(*record) for record in entries.items()])
        return len(parsed)

    async def remove(self, ref: str, prefixes: Sequence[str]) -> int:
        """Take prefixes out; how many they are. Raises NotFound for one that is not in it, Invalid."""
        parsed = canonical(prefixes)
        group = await self.get(ref)
        wanted = {keys.address_entry(group.id, prefix): prefix for prefix in parsed}
        found = await read_all(self.store, wanted)
        missing = next((prefix for key, prefix in wanted.items() if key not in found), None)
        if missing is not None:
            raise NotFound(
                f"address group {group.name!r} has no {missing}",
                f"'plait addresses show {group.name}' shows its prefixes",
            )
        await self._write(group, gone(wanted))
        return len(parsed)

    async def delete(self, ref: str) -> AddressGroup:
        """Remove an address group with its entries, while no rule refers to it. Raises NotFound, InUse.

        It is gone by the first commit; its entries follow.
        """

        async def make(failed: Failed) -> Plan[AddressGroup]:
            group, revision = await self._resolve(AddressGroup, ref)
            prefix = keys.reference.prefix(group.id)
            references = await self.store.snapshot(prefix)
            if references.items:
                key, item = min(references.items.items())
                where = await group_called(self.store, key.removeprefix(prefix).split("/", 1)[0])
                more = f" and {len(references.items) - 1} more" if len(references.items) > 1 else ""
                rule = f"rule {item.value.decode()!r} of {where}{more}"
                raise InUse(
                    f"address group {group.name!r} is in use by {rule}",
                    "remove these rules first",
                )
            return plan_deletion(group, revision, PrefixUnchanged(prefix, references.revision))

        group = await carry_out(self.store, make, f"address group {ref!r}")
        entries = (await self.store.snapshot(keys.entry.prefix(group.id))).items
        await remove_all(self.store, list(entries))
        return group

    async def _write(self, group: AddressGroup, writes: Sequence[Write]) -> None:
        key = keys.address_group(group.id)

        async def make(portion: Sequence[Write], failed: Failed) -> Plan[None]:
            item = await read_item(self.store, key)
            if item is None:
                raise names.not_found(AddressGroup, self.project, group.name)
            return Plan(None, (KeyAt(key, item.revision),), portion)

        what = f"entries of address group {group.name!r}"
        await in_flight(portions(writes), lambda portion: carry_out(self.store, partial(make, portion), what))


def canonical(prefixes: Sequence[str]) -> list[str]:
    """Each once, as text that equals itself; an address counts as the prefix of it alone. Raises Invalid."""
    return list(dict.fromkeys(str(checks.prefix(each)) for each in prefixes))
