"""Keeps the replica's records current, for as long as the host has a use for them.

Rule 1: records arrive from watches, from reads and from the host's own commits. The highest revision counts.
Rule 2: a record that the store has lost is written again, and one that an operator has deleted is not. The
store's identity tells the two apart, because it changes with every restore.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import aclosing

from msgspec.structs import replace

from plait.agent.feeds.sources import restore_port_copies
from plait.agent.replica import scope
from plait.agent.replica.joint_requests import JointRequests
from plait.agent.replica.records import ReplicaRecords
from plait.agent.state_cache_journal import DiskView
from plait.model.codec import encode
from plait.model.messages import Message
from plait.runtime.retry import LAST_RETRY_S, Retry
from plait.runtime.tasks import wait_at_most
from plait.store import keys
from plait.store.api import (
    ABSENT,
    Batch,
    Committed,
    Compare,
    Conflict,
    LeaseId,
    Put,
    Revision,
    Snapshot,
    Store,
    StoreError,
    StoreUnavailable,
    Write,
)
from plait.store.follow import TOGETHER, Changes, Full, SharedSnapshots, Unavailable, follow, read_together
from plait.store.identity import identity_in
from plait.store.reads import portions

_ROOTS, _STORE = "roots", "store"
"""Topics of notes."""
Values = Mapping[str, bytes | None]


class Replica(Store):
    """The real store, whose commits enter `records` at once, and whose calls fail soon during an outage.

    `is_needed`: it follows the host's prefixes even if nothing was asked for by `keep`. `ready` is set once
    the records are current, or the store is known to be unavailable. `on_store` gets the reason of an
    outage, or "". `on_scope` is called when `has` has changed.
    """

    def __init__(self, store: Store, host: str, disk: DiskView | None) -> None:
        self.records = ReplicaRecords(host, disk)
        self.is_needed = False
        self.outage = ""
        self.ready = asyncio.Event()
        self.on_store: Callable[[str], None] = lambda reason: None
        self.on_scope: Callable[[], None] = lambda: None
        self._store = store
        self._joint = JointRequests(store)
        self._bound = keys.bound.prefix(host)
        self._roots = self.records.notes(_ROOTS, tuple[str, ...])
        self._is_identified = False
        self._revisions: dict[str, Revision] = {}
        """The revision of each prefix that this process has read."""
        self._newer: dict[str, dict[str, Revision]] = {}
        """By prefix, the keys that are known as of a later revision."""
        self._answers, self._changed = asyncio.Event(), asyncio.Event()
        self._commit_begins = asyncio.Event()
        self.records.watchers.append(lambda changed: self._changed.set())

    @property
    def is_active(self) -> bool:
        """Whether the host's ports are in `records`."""
        return self.has(self._bound)

    @property
    def is_complete(self) -> bool:
        return self._needed_prefixes() <= self._revisions.keys()

    def has(self, prefix: str) -> bool:
        return prefix in self.records.stored

    def keep(self, user: str, prefixes: Collection[str]) -> None:
        """Replace the further prefixes that a user needs. They are remembered on disk."""
        self.records.note(_ROOTS, user, sorted(prefixes) or None)
        self._roots = self.records.notes(_ROOTS, tuple[str, ...])

    def drop(self, users: str, *, but: Collection[str]) -> None:
        """Stop keeping prefixes for the users whose names begin like this."""
        for user in [user for user in self._roots if user.startswith(users) and user not in but]:
            self.keep(user, ())

    async def complete(self) -> None:
        """Read the prefixes that are new in the scope; usually there is none. Raises StoreError."""
        while missing := self._needed_prefixes() - self._revisions.keys():
            await self._read_prefixes(missing)

    async def refresh(self) -> None:
        """Read all prefixes, because a watch may be behind a user's last command. Raises StoreError."""
        await self._read_prefixes(self._needed_prefixes())
        await self.complete()

    async def run(self) -> None:
        """Run until cancelled."""
        followers: dict[str, asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as tasks:
            while True:
                self._changed.clear()
                await self._complete_eventually()
                wanted = self._needed_prefixes()
                for prefix in followers.keys() - wanted:
                    followers.pop(prefix).cancel()
                self._forget_prefixes(self.records.stored.keys() - wanted)
                for prefix, first in read_together(self._store.snapshots, wanted - followers.keys()).items():
                    followers[prefix] = tasks.create_task(self._follow_prefix(prefix, first))
                self.ready.set()
                await self._changed.wait()

    def _needed_prefixes(self) -> set[str]:
        records = self.records
        has_own = records.pending or records.stored.get(keys.spare.prefix(records.host))
        if not (self.is_needed or self._roots or has_own):
            return set()
        return records.reachable(scope.of_host(records.host).union(*self._roots.values()))

    def _forget_prefixes(self, prefixes: Collection[str]) -> None:
        for prefix in prefixes:
            self._revisions.pop(prefix, None)
            self._newer.pop(prefix, None)
            self.records.forget(prefix)
        if prefixes:
            self.on_scope()
        if not self.is_active:
            self.outage = ""  # No watch would report its end.

    async def _complete_eventually(self) -> None:
        has_failed = False
        async for _ in Retry():
            try:
                await self.complete()
                break
            except StoreError as error:
                has_failed = True
                self._set_outage(Message.quoting(error))
                self.ready.set()
        if has_failed:
            self._set_outage("")

    def _set_outage(self, reason: str) -> None:
        self.outage = str(reason)
        (self._answers.clear if reason else self._answers.set)()
        self.on_store(reason)

    # -- learning

    async def _read_prefixes(self, prefixes: Iterable[str]) -> None:
        if not self._is_identified:
            identity = identity_in(await self._store.snapshot(keys.STORE_IDENTITY))
            known = {"identity": "" if identity is None else encode(replace(identity, seal=None)).decode()}
            if self.records.notes(_STORE, str) != known:
                self.records.write_again()
                self.records.note(_STORE, "identity", known["identity"])
            self._is_identified = True
        for portion in portions(sorted(prefixes), TOGETHER):
            for prefix, snapshot in zip(portion, await self._store.snapshots(portion), strict=True):
                values = {key: item.value for key, item in snapshot.items.items()}
                await self._learn_prefix(prefix, snapshot.revision, values, is_full=True)

    async def _follow_prefix(self, prefix: str, first: SharedSnapshots | None) -> None:
        async for _ in Retry():
            try:
                async with aclosing(follow(self._store, prefix, first=first)) as events:
                    async for event in events:
                        if isinstance(event, Full | Changes):
                            is_full = isinstance(event, Full)
                            await self._learn_prefix(prefix, event.revision, event.items, is_full=is_full)
                        elif prefix == self._bound:
                            self._set_outage(event.message if isinstance(event, Unavailable) else "")
            except StoreError:
                first = None

    async def _learn_prefix(self, prefix: str, revision: Revision, values: Values, *, is_full: bool) -> None:
        def whole() -> Values:
            return {**dict.fromkeys(self.records.stored.get(prefix, ())), **values} if is_full else values

        if prefix == self._bound:
            # See `feeds/sources.py`, rule 2.
            removed = (key.removeprefix(prefix) for key, value in whole().items() if value is None)
            ports = list(filter(None, map(self.records.port, removed)))
            kept = await restore_port_copies(self._store, self.records.host, ports)
            values = {**values, **{prefix + id: value for id, value in kept.items()}}
        if revision < self._revisions.get(prefix, ABSENT):
            return
        is_new, self._revisions[prefix] = not self.has(prefix), revision
        newer = self._newer[prefix] = {
            k: at for k, at in self._newer.get(prefix, {}).items() if at > revision
        }
        self.records.learn(prefix, {key: value for key, value in whole().items() if key not in newer})
        if is_new:
            self.on_scope()

    def _learn_keys(self, revision: Revision, values: Values) -> None:
        by_prefix: dict[str, dict[str, bytes | None]] = {}
        for key, value in values.items():
            prefix = self.records.prefix_of(key)
            if prefix in self._revisions and revision > self._newer[prefix].get(key, self._revisions[prefix]):
                self._newer[prefix][key] = revision
                by_prefix.setdefault(prefix, {})[key] = value
        for prefix, changes in by_prefix.items():
            self.records.learn(prefix, changes)

    async def verify(self, wanted: Sequence[str]) -> Snapshot:
        """As `get`, and the records take over the answer."""
        snapshot = await self.get(wanted)
        values = {key: item.value for key, item in snapshot.items.items()}
        self._learn_keys(snapshot.revision, dict.fromkeys(wanted) | values)
        return snapshot

    async def next_commit(self, within_s: float) -> None:
        """Return when another task begins a commit, or after a time. A commit made at once joins that one."""
        await wait_at_most(self._commit_begins, within_s)

    # -- the store contract

    async def _available_store(self) -> JointRequests:
        """Return the store. In an outage, wait only until the watches have tried once more."""
        if self.outage:
            await wait_at_most(self._answers, 1.5 * LAST_RETRY_S)
        if self.outage:
            raise StoreUnavailable(self.outage)
        return self._joint

    async def commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> Committed | Conflict:
        store = await self._available_store()
        if any(isinstance(write, Put) for write in writes):  # A full store takes only removals.
            self._commit_begins.set()
            self._commit_begins.clear()
        outcome = await store.commit(compares, writes)
        if isinstance(outcome, Committed) and self._revisions:
            self._learn_keys(
                outcome.revision, {w.key: w.value if isinstance(w, Put) else None for w in writes}
            )
        return outcome

    async def snapshots(self, prefixes: Sequence[str]) -> list[Snapshot]:
        return await (await self._available_store()).snapshots(prefixes)

    async def first(self, prefix: str, count: int) -> Snapshot:
        await self._available_store()
        return await self._store.first(prefix, count)

    async def get(self, keys: Sequence[str]) -> Snapshot:
        return await (await self._available_store()).get(keys)

    def watch(self, prefix: str, after: Revision) -> AsyncGenerator[Batch, None]:
        return self._store.watch(prefix, after)

    async def grant(self, ttl_s: float) -> LeaseId:
        return await self._store.grant(ttl_s)

    async def keep_alive(self, lease: LeaseId) -> None:
        await self._store.keep_alive(lease)

    async def revoke(self, lease: LeaseId) -> None:
        await self._store.revoke(lease)

    async def problems(self) -> tuple[str, ...]:
        return await self._store.problems()

    async def close(self) -> None:
        await self._store.close()
