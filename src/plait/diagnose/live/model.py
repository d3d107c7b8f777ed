"""The summaries of all objects, and the events that changes of the store cause. No sockets, no clock.

Rule 1: summaries depend on the current records alone. A change makes those anew that read its key.
Rule 2: a reader that applies every event to the rows that it had has the current rows.
Rule 3: a record that can't be decoded counts as absent; `plait audit` names it.
"""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Literal, Union

import msgspec

from plait import features
from plait.diagnose.hooks import FEATURE_DIAGNOSIS
from plait.diagnose.live.describe import describe
from plait.diagnose.live.summaries import CORE_SUMMARIES, RecordLens, Summary, kind_of, visible
from plait.model.checks import Invalid
from plait.model.cluster.grants import Confinement
from plait.model.cluster.reachability import HostReachability
from plait.model.codec import decode
from plait.model.entities import ANNEX_FLAGS, Entity, LiveHost, PortAnnex
from plait.store import keys, screened
from plait.store.api import Change
from plait.store.identity import HeldHost
from plait.store.kinds import COPY, kind_at

EventAction = Literal["created", "changed", "deleted", "present"]

_SUMMARIES = features.merged(
    CORE_SUMMARIES, (summary for feature in FEATURE_DIAGNOSIS for summary in feature.summaries), kind_of
)
KINDS = tuple(map(kind_of, _SUMMARIES))
"""All kinds of summaries, each after those that it refers to."""

if TYPE_CHECKING:
    AnySummary = Summary
else:
    AnySummary = Union[_SUMMARIES]  # noqa: UP007 - OpenAPI lists each kind

_BOOKKEEPING = frozenset(
    {"sequence", "slots", "port_network", "silent_since", "ended_on_purpose", "extra", *ANNEX_FLAGS.values()}
)
"""Fields of records that no user sets."""


class Event(msgspec.Struct, frozen=True, kw_only=True):
    """A change of one object. `row` is the object afterwards, or as it was last if it is deleted.

    `changed` names the fields that differ, also settings that `row` leaves out. Only listings have the action
    `present`: the object was last written at `revision`.
    """

    revision: int
    action: EventAction
    kind: str
    name: str
    project: str | None
    changed: tuple[str, ...]
    row: AnySummary


def event_of(row: Summary, action: EventAction, *, revision: int, changed: Iterable[str] = ()) -> Event:
    """Return an event about the object of a row."""
    return Event(
        revision=revision,
        action=action,
        kind=row.kind,
        name=row.name,
        project=row.project,
        changed=tuple(sorted(changed)),
        row=row,
    )


def visible_events(events: Iterable[Event], project: str | None) -> list[Event]:
    """Return the events that a project may see: its own, and the states of hosts. None sees everything."""
    seen = []
    for event in events:
        row = visible(event.row, project)
        changed = ("state",) if "state" in event.changed else ()
        if row is event.row:
            seen.append(event)
        elif row is not None and (changed or event.action != "changed"):
            seen.append(msgspec.structs.replace(event, row=row, changed=changed))
    return seen


class LiveCluster:
    """The summaries of all objects at `revision`; `rows` has them by the keys of their records."""

    def __init__(self, revision: int, items: Mapping[str, bytes]) -> None:
        self.revision = revision
        self.rows: dict[str, Summary] = {}
        self._records: dict[str, Entity] = {}
        self._reachability = HostReachability()
        self._reads: dict[str, tuple[str, ...]] = {}
        self._readers: dict[str, set[str]] = {}
        self.apply(revision, (Change(key, value) for key, value in items.items()))

    def apply(self, revision: int, changes: Iterable[Change]) -> list[Event]:
        """Take whole commits. Return at most one event for each object: deletions first, then by kind."""
        self.revision = revision
        former: dict[str, Entity | None] = {}
        stale: set[str] = set()
        # Confinements come first, because they screen their hosts' records.
        for change in sorted(changes, key=lambda change: not change.key.startswith(keys.CONFINED)):
            declared = kind_at(change.key)
            if declared is None or COPY in declared.traits or (kind := declared.type) is None:
                continue  # No summary needs copies, claims or secrets.
            former.setdefault(change.key, self._records.pop(change.key, None))
            if change.value is not None:
                with suppress(Invalid):
                    record = decode(kind, self._believed(change.key, change.value))
                    # An annex has digests in place of its large and secret values.
                    self._records[change.key] = record.digested() if isinstance(record, PortAnnex) else record
            for key in self._note_host(change.key) if kind is LiveHost else (change.key,):
                # A host exists by any of three records, and its row has the key of the inventory.
                stale.add(keys.inventory(key.rpartition("/")[2]) if kind in (LiveHost, HeldHost) else key)
                stale.update(self._readers.get(key, ()))
        events = (self._refresh_row(key, former.get(key)) for key in stale)
        return sorted(filter(None, events), key=_event_order)

    def _believed(self, key: str, value: bytes) -> bytes:
        author = screened.author_of(key)
        confinement = self._records.get(keys.confined(author)) if author else None
        return screened.believed(key, value, confinement if isinstance(confinement, Confinement) else None)

    def _note_host(self, key: str) -> Iterable[str]:
        """Return the key of a host's changed record, and those of the hosts whose verdict may differ."""
        record = self._records.get(key)
        live = record if isinstance(record, LiveHost) else None
        return map(keys.host, self._reachability.note(key.removeprefix(keys.HOSTS), live))

    def _refresh_row(self, key: str, former: Entity | None) -> Event | None:
        """Describe an object anew; `former` is its record before these commits, if they wrote it."""
        before, after = self.rows.pop(key, None), self._describe(key)
        if after is None:
            return None if before is None else event_of(before, "deleted", revision=self.revision)
        self.rows[key] = after
        if before is None:
            return event_of(after, "created", revision=self.revision)
        changed = _changed_fields(before, after) | (
            _changed_fields(former, self._records.get(key)) - _BOOKKEEPING
        )
        return event_of(after, "changed", revision=self.revision, changed=changed) if changed else None

    def _describe(self, key: str) -> Summary | None:
        for read in self._reads.pop(key, ()):
            self._readers[read].remove(key)
            if not self._readers[read]:
                del self._readers[read]
        lens = RecordLens(self._records, self._reachability)
        row = describe(lens, key)
        if (others := lens.read - {key}) and (row is not None or key in self._records):
            self._reads[key] = tuple(others)
            for read in others:
                self._readers.setdefault(read, set()).add(key)
        return row


def _changed_fields(before: msgspec.Struct | None, after: msgspec.Struct | None) -> set[str]:
    if before is None or after is None or before == after:
        return set()
    return {field for field in after.__struct_fields__ if getattr(before, field) != getattr(after, field)}


def _event_order(event: Event) -> tuple[int, str]:
    """Parts are deleted before their owner, and created after it."""
    rank = KINDS.index(event.kind) + 1
    return (-rank if event.action == "deleted" else rank, event.name)
