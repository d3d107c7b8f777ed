"""The operations that all parts of an `Intent` share: finding an object, and changing its plain fields."""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

import msgspec
from msgspec import UNSET

from plait.intent.commit.transactions import Failed, Plan, carry_out, plan_change, plan_deletion
from plait.intent.lookup import listing, names
from plait.intent.lookup.names import Named
from plait.model.entities import ProjectObject
from plait.store.api import Compare, Revision, Store
from plait.store.reads import read_all, with_revisions

Other = TypeVar("Other", bound=ProjectObject)


@dataclass(frozen=True)
class InProject:
    """Operations on the objects of one project. Objects are given by name, title or id."""

    store: Store
    project: str

    async def _resolve(self, kind: type[Other], ref: str) -> tuple[Other, Revision]:
        return await names.resolve(self.store, kind, self.project, ref)


class NamedObjects(InProject, Generic[Named]):
    """The objects of one `kind` that have names in the project."""

    kind: type[Named]
    _prefix: str
    """The prefix of the keys that `list` reads. `kind_of` would import all features for each listing."""

    async def find(self, ref: str) -> tuple[Named, Revision]:
        """Return an object and its record's revision. Raises NotFound, IntentError if several match."""
        return await self._resolve(self.kind, ref)

    async def get(self, ref: str) -> Named:
        """Return an object. Raises as `find`."""
        return (await self.find(ref))[0]

    async def _read_own(self, records: Iterable[str]) -> list[tuple[Named, Revision]]:
        """Return those of the objects at some keys that belong to the project."""
        found = with_revisions(self.kind, await read_all(self.store, records))
        return [each for each in found if each[0].project == self.project]

    async def _refuse_taken(self, name: str | None, failed: Failed) -> None:
        """Raise Taken if the last attempt failed at claiming a name that is still claimed."""
        if name is not None:
            await names.refuse_taken(self.store, self.kind, self.project, name, failed)

    async def _update(
        self,
        ref: str,
        wanted: Mapping[str, Any],
        check: Callable[[Named], Awaitable[Sequence[Compare] | None]] | None = None,
    ) -> Named:
        """Change the fields of an object; UNSET leaves one as it is. Raises NotFound, Taken, Invalid, Stale.

        `check` may refuse the result. It may rely on records that can't change without the object's own
        record, and on those that its returned compares guard.
        """
        changes = given(wanted)

        async def make(failed: Failed) -> Plan[Named]:
            before, revision = await self.find(ref)
            after = msgspec.structs.replace(before, **changes)
            conditions: Sequence[Compare] = (await check(after) or ()) if check is not None else ()
            if before.name != after.name:
                await self._refuse_taken(after.name, failed)
            return plan_change(before, after, revision, *conditions)

        return await carry_out(self.store, make, f"{names.term(self.kind.kind)} {ref!r}")

    async def _delete(
        self, ref: str, check: Callable[[Named], Awaitable[Compare | None]] | None = None
    ) -> Named:
        """Remove the records of an object. `check`: as in `_update`. Raises NotFound, Stale."""

        async def make(failed: Failed) -> Plan[Named]:
            thing, revision = await self.find(ref)
            unused = None if check is None else await check(thing)
            return plan_deletion(thing, revision, *(() if unused is None else (unused,)))

        return await carry_out(self.store, make, f"{names.term(self.kind.kind)} {ref!r}")

    async def list(self) -> list[Named]:
        """Return all of the project, by name."""
        return await listing.things(self.store, self.kind, self._prefix, self.project)


def given(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields that are not UNSET."""
    return {field: value for field, value in fields.items() if value is not UNSET}
