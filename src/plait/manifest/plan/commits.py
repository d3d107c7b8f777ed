"""The commits of a rehearsal, merged into few, and made on the real store.

Rule 1: a merged commit is as large as the store allows, so most changes are a single one.
Rule 2: it ends only behind a step after which no object is lifted and no connection is disturbed.
Rule 3: it compares all that its intents compared. After a conflict, the rest is planned anew.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cached_property
from itertools import takewhile
from typing import NamedTuple

from plait.intent.commit import spares
from plait.intent.errors import TakenAsSpare
from plait.manifest.kinds.objects import Entities, ObjectKey, decoded
from plait.manifest.plan.rehearsal import RehearsedCommit
from plait.manifest.plan.scope import Scopes, Writes
from plait.manifest.plan.shifts import ShiftBounds
from plait.manifest.plan.traffic import disturbance
from plait.model.entities import Port, PortAnnex
from plait.model.routing.external import FloatingAddress, Publication
from plait.model.services import Backend, Service
from plait.store import keys
from plait.store.api import (
    ABSENT,
    MAX_COMMIT_BYTES,
    MAX_COMMIT_OPS,
    Compare,
    Conflict,
    Delete,
    KeyAt,
    PrefixUnchanged,
    Put,
    Snapshot,
    Store,
    Write,
)
from plait.store.kinds import object_at

_ENDPOINTS = (Port, PortAnnex, Service, Backend, FloatingAddress, Publication)


class MergedCommit:
    """Several commits as one: the keys and prefixes that they compare, and the last write of each key."""

    def __init__(self, commits: Iterable[RehearsedCommit] = ()) -> None:
        self.keys: set[str] = set()
        self.prefixes: set[str] = set()
        self.writes: dict[str, Write] = {}
        self._size_bytes = 0
        for each in commits:
            self.add(each)

    def add(self, commit: RehearsedCommit) -> None:
        for compare in commit.compares:
            if isinstance(compare, PrefixUnchanged):
                self.prefixes.add(compare.prefix)
            else:
                self.keys.add(compare.key)
        for write in commit.writes:
            self._size_bytes += _size_bytes(write) - _size_bytes(self.writes.get(write.key))
            self.writes[write.key] = write

    @property
    def fits(self) -> bool:
        operations = max(len(self.keys) + len(self.prefixes), len(self.writes))
        return operations <= MAX_COMMIT_OPS and self._size_bytes <= MAX_COMMIT_BYTES


def _size_bytes(write: Write | None) -> int:
    return 0 if write is None else len(write.key) + (len(write.value) if isinstance(write, Put) else 0)


class Schedule(NamedTuple):
    """The commits of a change. With a `disturbance` they break rule 2, and it describes the first breach."""

    commits: Sequence[MergedCommit]
    disturbance: str | None


async def schedule(
    commits: Sequence[RehearsedCommit],
    stops: Mapping[int, ObjectKey | None],
    entities: Entities,
    *,
    pause: int = 0,
) -> Schedule:
    """Merge the commits of a rehearsal that began at `entities`. `stops`: see `Rehearsal`.

    With a `pause`, which is one of the stops, all are judged, but only those before it are returned.
    """
    merged: list[MergedCommit] = []
    problem = None
    judge = _DisturbanceCheck(commits, entities)
    start, before_pause = 0, None
    while (limit := _limit(commits, start, pause if start < pause else len(commits))) < len(commits):
        ends = [end for end in range(limit, start, -1) if end in stops]
        whole = [end for end in ends if stops[end] is None]
        end = (whole or ends or [limit])[0]
        if not whole:
            problem = problem or f"{stops.get(end) or 'an object'} is incomplete"
        elif problem is None:
            end, problem = judge.choose(start, whole)
        merged.append(MergedCommit(commits[start:end]))
        start = end
        if end == pause:
            before_pause = len(merged)
        await asyncio.sleep(0)  # lets an interrupt in
    return Schedule([*merged, MergedCommit(commits[start:])][:before_pause], problem)


class _DisturbanceCheck:
    """The judge of stops. Each is compared with the last one, as it will be after an interruption there."""

    def __init__(self, commits: Sequence[RehearsedCommit], entities: Entities) -> None:
        self._commits = commits
        self._entities = entities
        self._growing_from = len(commits) - len(list(takewhile(_only_adds_endpoints, reversed(commits))))

    def choose(self, start: int, ends: Sequence[int]) -> tuple[int, str | None]:
        """Return the first of `ends` that disturbs nothing, or else the very first with a disturbance."""
        found = None
        for end in ends if start < self._growing_from else ():
            writes = {key: each for some in self._writes[start:end] for key, each in some.items()}
            found = None if self._bounds.is_harmless(writes) else disturbance(*self._scopes.moments(writes))
            if found is None:
                self._scopes.advance(writes)
                return end, None
        return ends[0], found

    @cached_property
    def _writes(self) -> Sequence[Writes]:
        """The entities that each commit changes. Intents write many records again as they are."""
        return [
            decoded(write for write, undo in zip(each.writes, each.undo, strict=True) if write != undo)
            for each in self._commits
        ]

    @cached_property
    def _scopes(self) -> Scopes:
        return Scopes(self._entities, self._writes)

    @cached_property
    def _bounds(self) -> ShiftBounds:
        return ShiftBounds(self._scopes)


def _only_adds_endpoints(commit: RehearsedCommit) -> bool:
    """Whether a commit can only add connections. A change that has none but such left disturbs nothing."""
    return all(
        write == undo
        or (kind := object_at(write.key)) is None
        or (issubclass(kind, _ENDPOINTS) and isinstance(undo, Delete))
        for write, undo in zip(commit.writes, commit.undo, strict=True)
    )


def _limit(commits: Sequence[RehearsedCommit], start: int, last: int) -> int:
    """Return the end of the longest run from `start` that fits into one commit, and is at most `last`."""
    merged = MergedCommit(commits[start : start + 1])
    for end in range(start + 1, last):
        merged.add(commits[end])
        if not merged.fits:
            return end
    return last


async def _recall_spares(store: Store, commits: Sequence[MergedCommit], rehearsed_on: Snapshot) -> bool:
    """Recall the spare addresses that commits need, and return whether there were any. Raises Taken."""
    removed = {key for each in commits for key, write in each.writes.items() if isinstance(write, Delete)}
    # The commits themselves take the address of an ended service.
    taken = {spares.claim_key(key) for key in removed if key.startswith(keys.spare.prefix(spares.ENDED))}
    needed = (
        key for each in commits for key in each.keys - taken if not isinstance(each.writes.get(key), Delete)
    )
    items = rehearsed_on.items
    held = {key: host for key in needed if key in items and (host := spares.holder(items[key].value))}
    if held and not await spares.recall(store, held):
        raise TakenAsSpare(*min(held.items()))
    return bool(held)


async def commit_all(
    store: Store,
    commits: Sequence[MergedCommit],
    rehearsed_on: Snapshot,
    count: Callable[[int], None] = lambda _: None,
) -> int:
    """Make the commits until one conflicts with another writer; return how many were made.

    `count` receives that number before and after each commit.
    """
    if await _recall_spares(store, commits, rehearsed_on):
        return 0
    revisions = {key: item.revision for key, item in rehearsed_on.items.items()}
    for done, merged in enumerate(commits):
        compares: list[Compare] = [KeyAt(key, revisions.get(key, ABSENT)) for key in sorted(merged.keys)]
        # The store can't compare "unchanged except by our earlier commits", so the prefixes are read again.
        prefixes = sorted(merged.prefixes)
        for prefix, found in zip(prefixes, await store.snapshots(prefixes) if prefixes else (), strict=True):
            if any(revisions.get(key) != item.revision for key, item in found.items.items()):
                return done
            compares.append(PrefixUnchanged(prefix, found.revision))
        count(done)
        outcome = await store.commit(compares, list(merged.writes.values()))
        if isinstance(outcome, Conflict):
            return done
        count(done + 1)
        for key, write in merged.writes.items():
            revisions[key] = outcome.revision if isinstance(write, Put) else ABSENT
    return len(commits)
