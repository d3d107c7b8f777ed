"""The store's side: a current copy of the records that the controller compares, and its fenced writes.

Rule 1: the copy has the leader's own commits at once, and ignores older changes of the same keys.
Rule 2: every commit compares the leader's claim, so a deposed leader writes nothing.
"""

import asyncio
import re
from collections import defaultdict
from collections.abc import Collection, Sequence
from contextlib import aclosing, suppress
from typing import Any, TypeVar

from plait.model.checks import Invalid
from plait.model.codec import decode
from plait.model.entities import Entity, Network, Port, Subnet
from plait.model.routing.external import Publication
from plait.model.routing.routers import RouterInterface
from plait.model.security.policy import AddressEntry, AddressGroup, Group, Rule
from plait.model.services import Backend, Service
from plait.store.api import (
    ABSENT,
    Committed,
    Compare,
    Conflict,
    KeyAt,
    LeaseLost,
    Put,
    Revision,
    Store,
    StoreUnavailable,
    Write,
)
from plait.store.follow import Changes, Full, Unavailable, follow
from plait.store.kinds import kind_of

E = TypeVar("E", bound=Entity)

_KINDS = (
    Network,
    Subnet,
    Port,
    Group,
    Rule,
    AddressGroup,
    AddressEntry,
    Service,
    Backend,
    Publication,
    RouterInterface,
)
_PATTERNS = {kind: re.compile(re.sub(r"\{\w+\}", "[^/]+", kind_of(kind).pattern)) for kind in _KINDS}
PREFIXES = sorted({kind_of(kind).prefix for kind in _KINDS})


class Mirror:
    """The records of one project. `wake` is set when another writer changes one."""

    def __init__(self, store: Store, project: str, wake: asyncio.Event) -> None:
        self._store = store
        self._project = project
        self._wake = wake
        self._records = defaultdict[type[Entity], dict[str, Any]](dict)
        self._followed: dict[str, Revision] = {}
        self._ahead: dict[str, dict[str, Revision]] = {prefix: {} for prefix in PREFIXES}
        """By prefix, the keys that the leader has written later than the watch has come."""

    @property
    def is_complete(self) -> bool:
        return len(self._followed) == len(PREFIXES)

    def all(self, kind: type[E]) -> Collection[E]:
        """Return the records of a kind; those without a project, such as rules, of all projects."""
        return tuple(self._records[kind].values())

    async def follow(self, prefix: str) -> None:
        """Keep one of the `PREFIXES` current. Raises StoreUnavailable."""
        async with aclosing(follow(self._store, prefix)) as events:
            async for event in events:
                match event:
                    case Unavailable(reason):
                        raise StoreUnavailable(reason)
                    case Full(revision, items):
                        self._advance(prefix, revision, list(items.items()))
                        self._wake.set()
                    case Changes(revision, changes):
                        self._advance(prefix, revision, [(each.key, each.value) for each in changes])

    def committed(self, writes: Sequence[Write], revision: Revision) -> None:
        for write in writes:
            prefix = next((each for each in PREFIXES if write.key.startswith(each)), None)
            if prefix is None:
                continue
            ahead = self._ahead[prefix]
            if revision > ahead.get(write.key, self._followed.get(prefix, ABSENT)):
                ahead[write.key] = revision
                self._put(write.key, write.value if isinstance(write, Put) else None)

    def _advance(self, prefix: str, revision: Revision, changes: Sequence[tuple[str, bytes | None]]) -> None:
        self._followed[prefix] = revision
        ahead = self._ahead[prefix] = {key: at for key, at in self._ahead[prefix].items() if at > revision}
        # One batch may have several changes of a key, of which only the last counts.
        for key, value in dict(changes).items():
            if key not in ahead and self._put(key, value):
                self._wake.set()

    def _put(self, key: str, value: bytes | None) -> bool:
        """Return whether the copy has changed. A record that can't be read counts as absent."""
        kind = next((kind for kind, pattern in _PATTERNS.items() if pattern.fullmatch(key)), None)
        if kind is None:
            return False
        record = None
        with suppress(Invalid):
            record = None if value is None else decode(kind, value)
        if record is None or getattr(record, "project", self._project) != self._project:
            return self._records[kind].pop(key, None) is not None
        before, self._records[kind][key] = self._records[kind].get(key), record
        return bool(before != record)


class LeaderStore:
    """`store` for a leader: commits raise LeaseLost once `fence` has failed, and enter the mirror."""

    def __init__(self, store: Store, fence: KeyAt, mirror: Mirror) -> None:
        self._store = store
        self._fence = fence
        self._mirror = mirror
        self.snapshot, self.snapshots, self.first = store.snapshot, store.snapshots, store.first
        self.get, self.watch, self.close, self.problems = store.get, store.watch, store.close, store.problems
        self.grant, self.keep_alive, self.revoke = store.grant, store.keep_alive, store.revoke

    async def commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> Committed | Conflict:
        outcome = await self._store.commit([*compares, self._fence], writes)
        if isinstance(outcome, Committed):
            self._mirror.committed(writes, outcome.revision)
        elif self._fence in outcome.failed:
            raise LeaseLost("another controller was elected")
        return outcome
