"""The audit log: one line of JSON for each request that changed something, or tried to.

The file is opened for each request, before anything changes. So it can be rotated by renaming it, and a
request is refused if its line can't be kept.
"""

import json
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import msgspec
import structlog

from plait.api.access.edits import Edit
from plait.api.access.tokens import Caller
from plait.api.problems import Unavailable, problem_of
from plait.store.api import Revision

log = structlog.get_logger("plait.api")

_NAMING = ("name", "id", "project", "group", "router", "service", "port")
"""Fields that identify an object, as far as it has them."""
_SECRET = ("user_data", "digest")
_MOST_WORDS, _LONGEST_WORD = 100, 300


@dataclass(slots=True)
class Entry:
    """One request. A commit without a revision got no answer from the store, and may have happened."""

    caller: Caller
    address: str
    project: str | None
    command: Sequence[str]
    commits: list[tuple[Revision | None, list[Edit]]] = field(default_factory=list)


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
    def recording(self, entry: Entry) -> Iterator[None]:
        """Write `entry` when the block ends, however it does. Raises Unavailable before the block."""
        descriptor, failure = self.open(), None
        try:
            yield
        except BaseException as error:
            failure = problem_of(error)["problem"] if isinstance(error, Exception) else "interrupted"
            raise
        finally:
            line = _line(entry, failure)
            try:
                with os.fdopen(descriptor, "ab") as file:
                    file.write(line.encode() + b"\n")
            except OSError as error:
                log.error("audit log can't be written: make room", reason=error.strerror, entry=line)


def _line(entry: Entry, failure: str | None) -> str:
    """Return an entry in ASCII, so that no text of a user breaks the line or controls a terminal."""
    return json.dumps(
        {
            "time": datetime.now(UTC).isoformat(timespec="milliseconds"),
            "who": entry.caller.name,
            "role": entry.caller.role,
            "from": entry.address,
            "project": entry.project,
            "command": [word[:_LONGEST_WORD] for word in entry.command[:_MOST_WORDS]],
            "error": failure and failure[:_LONGEST_WORD],
            "changes": [_change(edit, revision) for revision, edits in entry.commits for edit in edits],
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
