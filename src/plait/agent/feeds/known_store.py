"""The agent's guard around the store, which admits only the store that its state cache came from.

If the agent obeyed a new or emptied store, another cluster's store or an older backup, it would remove the
flows of running endpoints. Every part of the agent uses the store through this class. It treats an unknown
store like an unreachable one: flows stay, container engines get an error with the reason, and nothing is
written.

Rule 1: a response counts only after a later check has confirmed the store's identity (`store/identity.py`).
Rule 2: a removal that a watch reports counts likewise. Other changes remove nothing, and wait for nothing;
nor do keys that are found under a prefix for the first time.
Rule 3: every commit is fenced by the store's identity and by this host's last write, which it renews; and by
its epoch (`LateWrites`).
Rule 4: a store that was found to be unknown stays closed to this process, since revisions of two histories
can't be compared. `store_acceptance.py` checks whether it is known again or accepted, and then the agent
restarts.

The checks cost no request of their own, except that a removal waits for one read of two keys. Marks left by
each removal would be missing from older frontends, and would have to be removed in turn. A store without an
identity is recognised by one of its networks or ports, whose ids are random.
"""

import asyncio
import math
from bisect import bisect_left
from collections.abc import AsyncGenerator, Callable, Iterator, Sequence
from contextlib import aclosing, contextmanager
from time import monotonic
from uuid import uuid4

import structlog
from msgspec.structs import replace

from plait.agent.part import Part
from plait.model.codec import encode
from plait.model.messages import Message
from plait.runtime.retry import Retry
from plait.runtime.tasks import SharedWork
from plait.store import keys
from plait.store.api import (
    ABSENT,
    FENCE_OPS,
    MAX_COMMIT_OPS,
    Batch,
    CommitsLost,
    Committed,
    Compare,
    Conflict,
    Delete,
    KeyAt,
    LeaseId,
    Put,
    Revision,
    Snapshot,
    Store,
    StoreError,
    StoreReplaced,
    StoreUnavailable,
    Write,
    WrittenSince,
)
from plait.store.identity import (
    FollowedStore,
    StoreDifference,
    StoreIdentity,
    difference,
    fence,
    identity_in,
    sealed,
)
from plait.store.reads import as_read, portions

log = structlog.get_logger("plait.store")
EPOCH_TTL_S = 3600
"""The key expires after this time, so that none is left behind. A still later commit would be applied."""


class KnownStore(Store):
    """The store contract over `store`, for the agent of `host`. It fails all calls to an unknown store.

    `known` is the identity in the state cache (None: it names no store). `needed_keys` returns the keys of
    records that the view needs: without any, there is nothing to lose, and any store will do.
    `on_written` is called when `known` has to be saved, `on_closed` with the reason for an unknown store.
    `claim`: a controller's claim of the host, which fences every commit, too.
    `durations`: how long the store took, by the kind of request. `unanswered` is set by a commit that
    may still be carried out.
    """

    def __init__(
        self,
        store: Store,
        host: str,
        *,
        boot: str,
        claim: KeyAt | None = None,
        needed_keys: Callable[[], Sequence[str]],
        on_written: Callable[[], None] = lambda: None,
        on_closed: Callable[[str], None] = lambda reason: None,
    ) -> None:
        self.known: FollowedStore | None = None
        self.difference: StoreDifference | None = None
        self.closed = asyncio.Event()
        self.unanswered = asyncio.Event()
        self.durations = {request: Histogram() for request in ("read", "commit", "renew")}
        self._store = store
        self._host = host
        self._boot = boot
        self._claims = () if claim is None else (claim,)
        self._needed_keys = needed_keys
        self._on_written = on_written
        self._on_closed = on_closed
        self._fence = fence(host)
        self._epoch = KeyAt(keys.epoch(host), ABSENT)
        self._checked_keys = (*self._fence, self._epoch.key)
        self._identity_at = ABSENT
        self._reported = ABSENT
        self._checks = SharedWork(self._check_identity)

    @property
    def refusal(self) -> str:
        """Why the store is closed, with the remedy; empty while it is open."""
        return str(self.refusal_message)

    @property
    def refusal_message(self) -> Message:
        if self.difference is None:
            return Message("")
        if self.difference.is_seal:
            return Message(self.difference.reason)
        return Message(
            f"this is not the store that host {self._host!r} knows, {self.difference.reason}",
            "correct option store, restore the store, "
            f"or accept this one with 'plait store accept {self._host}'",
        )

    async def examine(self, store: Store) -> tuple[Snapshot, StoreDifference | None]:
        """Read the identity of `store`, and return why this host must not follow it (None: it may).

        Raises StoreError.
        """
        snapshot = await store.get([*self._fence, keys.accepted(self._host), keys.SETTINGS])
        identity, accepted = identity_in(snapshot), snapshot.items.get(keys.accepted(self._host))
        needed_keys = self._needed_keys()
        if not needed_keys or (identity and accepted and accepted.value.decode() == identity.id):
            return snapshot, sealed(identity)
        if self.known is not None:
            # The etcd of a `plait cluster` loses no commit in a power cut, so its revisions outlast a boot.
            boot = self.known.boot if keys.SETTINGS in snapshot.items else self._boot
            return snapshot, difference(self.known.here(self._host, boot), snapshot)
        for portion in portions(needed_keys):
            # Ids are random: a store that has one of them is the one that the view came from.
            if (await store.get(portion)).items:
                return snapshot, sealed(identity)
        return snapshot, StoreDifference("it has none of this host's networks and ports")

    def keep_closed(self, different: StoreDifference) -> None:
        """Refuse all calls for this reason. It replaces an earlier one: an emptied store may be restored."""
        if different != self.difference:
            self.difference = different
            log.error("unknown store, the flows of this host stay as they are", reason=self.refusal)
            self._on_closed(self.refusal)
            self.closed.set()

    # -- the store contract

    async def snapshots(self, prefixes: Sequence[str]) -> list[Snapshot]:
        await self._known_identity()
        snapshots = await self._store.snapshots(prefixes)
        await self._checks.after_now()
        return snapshots

    async def additions(self, prefixes: Sequence[str]) -> list[Snapshot]:
        """Like `snapshots`, for prefixes of which the view has nothing yet; see rule 2."""
        known = await self._known_identity()
        snapshots = await self._store.snapshots(prefixes)
        if not all(snapshot.items and snapshot.revision >= known.seen for snapshot in snapshots):
            await self._checks.after_now()
        self._refuse_unknown()
        return snapshots

    async def first(self, prefix: str, count: int) -> Snapshot:
        await self._known_identity()
        snapshot = await self._store.first(prefix, count)
        await self._checks.after_now()
        return snapshot

    async def get(self, keys: Sequence[str]) -> Snapshot:
        known = await self._known_identity()
        snapshot = await self._read([*keys, *self._checked_keys])
        self._verify_identity(known, snapshot)
        asked = {key: item for key, item in snapshot.items.items() if key not in self._checked_keys}
        return Snapshot(snapshot.revision, asked)

    async def commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> Committed | Conflict:
        mark = keys.written(self._host)
        lasts = any(isinstance(write, Put) and write.lease is None for write in writes)
        renewed = [*writes, Put(mark, b"")] if lasts else writes
        while True:
            known = await self._known_identity()
            fences = (
                KeyAt(keys.STORE_IDENTITY, self._identity_at),
                WrittenSince(mark, Revision(known.written)),
                self._epoch,
            )
            guarded = [*compares, *self._claims, *fences]
            if len(guarded) == MAX_COMMIT_OPS + FENCE_OPS + 1:
                guarded.pop()  # A controller's largest commit has no space for the epoch.
            try:
                with self._timed("commit"):
                    outcome = await self._store.commit(guarded, renewed)
            except StoreUnavailable:
                self.unanswered.set()
                raise
            if isinstance(outcome, Committed):
                self._note_revision(outcome.revision, is_written=lasts)
                return outcome
            if any(claim in outcome.failed for claim in self._claims):
                raise StoreUnavailable(f"this controller has lost its claim of host {self._host!r}")
            if failed := tuple(compare for compare in outcome.failed if compare not in fences):
                return Conflict(failed)
            await self._checks.after_now()

    async def watch(self, prefix: str, after: Revision) -> AsyncGenerator[Batch, None]:
        await self._known_identity()
        async with aclosing(self._store.watch(prefix, after)) as batches:
            async for batch in batches:
                if any(change.value is None for change in batch.changes):
                    await self._checks.after_now()
                self._refuse_unknown()
                # The identity is not `known` yet, because a connection may have reached another cluster since
                # the last check.
                self._reported = max(self._reported, batch.revision)
                yield batch

    async def grant(self, ttl_s: float) -> LeaseId:
        await self._known_identity()
        return await self._store.grant(ttl_s)

    async def keep_alive(self, lease: LeaseId) -> None:
        self._refuse_unknown()
        with self._timed("renew"):
            await self._store.keep_alive(lease)

    async def revoke(self, lease: LeaseId) -> None:
        self._refuse_unknown()
        await self._store.revoke(lease)

    async def problems(self) -> tuple[str, ...]:
        return await self._store.problems()

    async def close(self) -> None:
        await self._store.close()

    # -- whether it is the known one

    async def _known_identity(self) -> FollowedStore:
        """Return the store's identity, once this process has read it. Raises StoreUnavailable."""
        self._refuse_unknown()
        if self._identity_at == ABSENT:
            await self._checks.after_now()
        assert self.known is not None
        return replace(self.known, seen=max(self.known.seen, self._reported))

    async def _check_identity(self) -> None:
        self._refuse_unknown()
        if self._identity_at == ABSENT:
            with self._noticing_loss():
                await self._identify()
        else:
            self._verify_identity(await self._known_identity(), await self._read(self._checked_keys))

    async def _identify(self) -> None:
        """Check the store for the first time. If it may be followed and has no identity, give it one."""
        identity_key, mark_key = self._fence
        while self._identity_at == ABSENT:
            snapshot, different = await self.examine(self._store)
            if different is not None:
                self._refuse_store(different)
            at, mark = (snapshot.items.get(key) for key in self._fence)
            identity = identity_in(snapshot) or StoreIdentity(id=str(uuid4()))
            missing = [] if mark is not None else [Put(mark_key, b"")]
            if at is None:
                missing.append(Put(identity_key, encode(identity)))
            outcome = await self._store.commit([as_read(snapshot.items, identity_key)], missing)
            if isinstance(outcome, Committed):
                written = outcome.revision if mark is None else mark.revision
                self.known = FollowedStore(
                    id=identity.id, host=self._host, boot=self._boot, written=written, seen=outcome.revision
                )
                self._identity_at = outcome.revision if at is None else at.revision
                self._on_written()
                # Only now: an agent that is killed in between needs it again.
                if (accepted := keys.accepted(self._host)) in snapshot.items:
                    await self._store.commit([], [Delete(accepted)])

    async def _read(self, keys: Sequence[str]) -> Snapshot:
        try:
            with self._noticing_loss(), self._timed("read"):
                return await self._store.get(keys)
        except StoreReplaced:
            self._refuse_store(StoreDifference("its file was removed or replaced"))
            raise

    @contextmanager
    def _timed(self, request: str) -> Iterator[None]:
        began = monotonic()
        try:
            yield
        finally:
            self.durations[request].observe(monotonic() - began)

    @contextmanager
    def _noticing_loss(self) -> Iterator[None]:
        """Close a store that has lost commits. Its driver fails all calls, so checking reads is enough."""
        try:
            yield
        except CommitsLost:
            self._refuse_unknown()
            self._refuse_store(
                StoreDifference("it has lost commits in a failover or a restore", is_rollback=True)
            )

    def _verify_identity(self, known: FollowedStore, found: Snapshot) -> None:
        """Compare what was `found` with what was `known` before. Raises StoreUnavailable."""
        self._refuse_unknown()
        if (different := difference(known, found)) is not None:
            self._refuse_store(different)
        self._identity_at = found.items[keys.STORE_IDENTITY].revision
        self._epoch = as_read(found.items, self._epoch.key)
        self._note_revision(found.revision)

    def _refuse_store(self, different: StoreDifference) -> None:
        self.keep_closed(different)
        self._refuse_unknown()

    def _refuse_unknown(self) -> None:
        if self.difference is not None:
            raise StoreUnavailable(self.refusal)

    def _note_revision(self, revision: Revision, *, is_written: bool = False) -> None:
        assert self.known is not None
        seen = max(self.known.seen, revision)
        written = max(self.known.written, revision) if is_written else self.known.written
        self.known = replace(self.known, seen=seen, written=written)
        if is_written:
            self._on_written()


class Histogram:
    """Counts durations by the upper bounds of their buckets, in seconds."""

    BOUNDS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, math.inf)

    def __init__(self) -> None:
        self.counts = [0] * len(self.BOUNDS_S)
        self.sum_s = 0.0

    def observe(self, took_s: float) -> None:
        self.counts[bisect_left(self.BOUNDS_S, took_s)] += 1
        self.sum_s += took_s


class LateWrites(Part):
    """Fences unanswered commits, which a paused server of the store may still apply much later.

    `on_fenced` is called when each of them has been carried out, or never will be. Such a commit would undo
    what the agent has written or verified in the meantime.

        no answer --> write the host's epoch, which all its commits compare --> read its records again

    Writers continue meanwhile, because a full store would refuse the epoch and still take removals.

    Comparing the record itself would not help, because an announcement that finds it unchanged writes
    nothing.
    Limits: a commit stays unfenced if the agent is killed before it writes the epoch, if it is over an hour
    late, or if it is a controller's with 120 compares, which has no space for the epoch.
    """

    def __init__(self, store: KnownStore, host: str, on_fenced: Callable[[], None]) -> None:
        self._store = store
        self._key = keys.epoch(host)
        self._on_fenced = on_fenced

    async def run(self) -> None:
        """Run for ever."""
        retry = Retry()
        while await self._store.unanswered.wait():
            await retry.pause()
            self._store.unanswered.clear()
            try:
                await self._store.commit([], [Put(self._key, b"", await self._store.grant(EPOCH_TTL_S))])
            except StoreError as error:
                log.debug("late writes can't be fenced yet", reason=str(error))
                self._store.unanswered.set()
            else:
                retry.succeeded()
                self._on_fenced()
