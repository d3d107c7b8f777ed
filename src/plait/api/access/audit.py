"""The audit log: one line of JSON for each request that changed something, or tried to.

The file is opened for each request, before anything changes. So it can be rotated by renaming it, and a
request is refused if its line can't be kept. A request that outlasts a rotation goes into the new file.
"""

import json
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import msgspec
import structlog

from plait.api.access.tokens import Caller, Token
from plait.api.problems import Unavailable, problem_of
from plait.model.codec import decode
from plait.model.entities import Entity
from plait.model.messages import abridged, first_of
from plait.store import keys
from plait.store.api import ABSENT, Compare, KeyAt, Put, Reader, Revision, Write
from plait.store.kinds import object_at

log = structlog.get_logger("plait.api")

_NAMING = ("name", "id", "project", "group", "router", "service", "port")
"""Fields that identify an object, as far as it has them."""
_SECRET = ("user_data", "digest")
_MOST_WORDS, _LONGEST_WORD = 100, 300


class Edit(msgspec.Struct, frozen=True):
    """An object before and after a commit; None where it does not exist. Rights are checked on it."""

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


@dataclass(slots=True)
class AuditEntry:
    """One request. A commit without a revision got no answer from the store, and may have happened."""

    caller: Caller
    address: str
    project: str | None
    command: Sequence[str]
    commits: list[tuple[Revision | None, list[Edit]]] = field(default_factory=list)
    details: dict[str, Any] = field(default_factory=dict)
    """Further fields of the line, with their values at the end of the request."""


@dataclass(frozen=True, slots=True)
class AuditLog:
    path: Path

    def open(self) -> int:
        """Return a descriptor that appends to the log. Raises Unavailable."""
        try:
            if not self.path.parent.is_dir():
                self.path.parent.mkdir(parents=True, exist_ok=True)
            return os.open(self.path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
        except OSError as error:
            raise Unavailable(
                f"audit log {self.path} can't be written ({error.strerror})",
                "choose another file with 'plait api --audit-log'",
            ) from None

    @contextmanager
    def recording(self, entry: AuditEntry) -> Iterator[None]:
        """Write `entry` when the block ends, however it does. Raises Unavailable before the block."""
        descriptor, failure = self.open(), None
        try:
            yield
        except BaseException as error:
            failure = problem_of(error)["problem"] if isinstance(error, Exception) else "interrupted"
            raise
        finally:
            line = _line(entry, failure)
            with suppress(Unavailable):
                earlier, descriptor = descriptor, self.open()
                os.close(earlier)
            try:
                with os.fdopen(descriptor, "ab") as file:
                    file.write(line.encode() + b"\n")
            except OSError as error:
                log.error("audit log can't be written: free disk space", reason=error.strerror, entry=line)


def _line(entry: AuditEntry, failure: str | None) -> str:
    """Return an entry in ASCII, so that no text of a user breaks the line or controls a terminal."""
    return json.dumps(
        {
            "time": datetime.now(UTC).isoformat(timespec="milliseconds"),
            "who": entry.caller.name,
            "role": entry.caller.role,
            "from": entry.address,
            "project": entry.project,
            "command": [abridged(word, _LONGEST_WORD) for word in first_of(entry.command, _MOST_WORDS)],
            "error": failure and abridged(failure, _LONGEST_WORD),
            "changes": [_change(edit, revision) for revision, edits in entry.commits for edit in edits],
            **msgspec.to_builtins(entry.details),
        }
    )


def _change(edit: Edit, revision: Revision | None) -> dict[str, Any]:
    thing = edit.thing
    change = {"action": edit.action, "kind": thing.kind, "revision": revision}
    change |= {name: value for name in _NAMING if (value := getattr(thing, name, None))}
    if edit.before is not None and edit.after is not None:
        change["fields"] = {
            name: None
            if name in _SECRET
            else msgspec.to_builtins([getattr(edit.before, name), getattr(edit.after, name)])
            for name in thing.__struct_fields__
            if edit.changes(name)
        }
    return change
