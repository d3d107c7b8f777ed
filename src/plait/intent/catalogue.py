"""Operations that networks, routers, groups and address groups share: list those of a project, rename one,
change its properties."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Generic

import msgspec
from msgspec import UNSET

from plait.intent.commit.records import Records
from plait.intent.commit.transactions import Failed, Plan, carry_out, changed
from plait.intent.lookup import listing, names
from plait.intent.lookup.names import Named
from plait.store.api import Compare, Store


@dataclass(frozen=True, slots=True)
class Catalogue(Generic[Named]):
    """Objects of one kind: each below `prefix`, its record at `key(id)`, all its records from `records`."""

    kind: type[Named]
    prefix: str
    key: Callable[[str], str]
    records: Callable[[Named], Records]

    async def list(self, store: Store, project: str) -> list[Named]:
        """All of a project, by name."""
        return await listing.things(store, self.kind, self.prefix, project)

    async def change(
        self,
        store: Store,
        project: str,
        ref: str,
        wanted: Mapping[str, Any],
        *,
        check: Callable[[Named], Awaitable[Sequence[Compare] | None]] | None = None,
    ) -> Named:
        """Change the fields of an object; UNSET leaves one as it is. Raises NotFound, Taken, Invalid, Stale.

        `check` may refuse the result. It may rely on records that can't change without the object's own
        record, and on those that its returned compares guard.
        """
        changes = {field: value for field, value in wanted.items() if value is not UNSET}

        async def make(failed: Failed) -> Plan[Named]:
            before, revision = await names.resolve(store, self.kind, project, ref)
            after = msgspec.structs.replace(before, **changes)
            conditions: Sequence[Compare] = (await check(after) or ()) if check is not None else ()
            if before.name != after.name:
                await names.refuse_taken(store, self.kind, project, after.name, failed)
            compares, writes = changed(
                self.records(before), self.records(after), key=self.key(before.id), revision=revision
            )
            compares.extend(conditions)
            return Plan(after, tuple(compares), tuple(writes))

        return await carry_out(store, make, f"{self.kind.kind} {ref!r}")
