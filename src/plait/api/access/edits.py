"""The writes of a commit as changes of objects. Rights are checked on these, and the audit log lists them."""

from collections.abc import Sequence
from typing import Any

import msgspec

from plait.api.access.tokens import Token
from plait.model.codec import decode
from plait.model.entities import Entity
from plait.store import keys
from plait.store.api import ABSENT, Compare, KeyAt, Put, Reader, Write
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


async def edits_of(store: Reader, compares: Sequence[Compare], writes: Sequence[Write]) -> list[Edit]:
    """Return the objects that a commit would change. Only objects that may exist already are read.

    Claims and copies follow their objects. A record that is written again as it was is only a lock.
    """
    kinds = {each.key: kind for each in writes if (kind := _kind(each.key)) is not None}
    new = {each.key for each in compares if isinstance(each, KeyAt) and each.revision == ABSENT}
    others = [key for key in kinds if key not in new]
    stored = (await store.get(others)).items if others else {}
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
