"""The writes of a commit as changes of objects. Rights are checked on these, and the audit log lists them."""

from collections.abc import Sequence
from typing import Any

import msgspec

from plait.api.access.tokens import Token
from plait.model.codec import decode
from plait.model.entities import Entity
from plait.store import keys
from plait.store.api import Put, Reader, Write
from plait.store.kinds import object_at


class Edit(msgspec.Struct, frozen=True):
    """An object before and after a commit; None where it does not exist."""

    before: Entity | None
    after: Entity | None

    @property
    def thing(self) -> Any:
        return self.after or self.before

    @property
    def action(self) -> str:
        return "created" if self.before is None else "deleted" if self.after is None else "changed"

    def changes(self, field: str) -> bool:
        return getattr(self.before, field, None) != getattr(self.after, field, None)

    def sets(self, *fields: str) -> bool:
        """Return whether one of these fields gets a new value that is not empty."""
        return any(getattr(self.after, field, None) and self.changes(field) for field in fields)


async def edits_of(store: Reader, writes: Sequence[Write]) -> list[Edit]:
    """Return the objects that `writes` would change, by one read.

    Claims and copies follow their objects. A record that is written again as it was is only a lock.
    """
    kinds = {each.key: kind for each in writes if (kind := _kind(each.key)) is not None}
    if not kinds:
        return []
    stored = (await store.get(list(kinds))).items
    edits = (
        Edit(
            decode(kinds[each.key], stored[each.key].value) if each.key in stored else None,
            decode(kinds[each.key], each.value) if isinstance(each, Put) else None,
        )
        for each in writes
        if each.key in kinds
    )
    return [edit for edit in edits if edit.before != edit.after]


def _kind(key: str) -> type[Entity] | None:
    return Token if key.startswith(keys.API_TOKENS) else object_at(key)
