"""The contract of a store: a strongly consistent key-value space with revisions.

Rule 1: a revision is a point in the history of the whole store; every commit that changes something makes the
next one.
Rule 2: the watch is a hint, the revision is the truth: a snapshot at a revision, then a watch from there,
misses nothing.
Rule 3: every write is a transaction of compares and writes; it happens whole or not at all.
Rule 4: keys and prefixes are text, values are bytes; a prefix is scoped by characters, so end it with "/".

One contract suite (`plait.store.contract`) decides whether a driver ships.
"""

from collections.abc import AsyncGenerator, Mapping, Sequence
from typing import NewType, Protocol

import msgspec

from plait.model.messages import PlaitError

Revision = NewType("Revision", int)
LeaseId = NewType("LeaseId", int)

ABSENT = Revision(0)


class Item(msgspec.Struct, frozen=True, gc=False):
    """A value and the revision of the commit that last wrote it."""

    value: bytes
    revision: Revision


class Snapshot(msgspec.Struct, frozen=True):
    """Everything under a prefix (or of some keys) as of one `revision`."""

    revision: Revision
    items: Mapping[str, Item]


class KeyAt(msgspec.Struct, frozen=True, gc=False):
    """True while `key` was last written by the commit `revision`; `ABSENT` means that it must not exist."""

    key: str
    revision: Revision


class WrittenSince(msgspec.Struct, frozen=True, gc=False):
    """True while `key` was last written by the commit `revision` or a later one; always true for `ABSENT`."""

    key: str
    revision: Revision


class PrefixUnchanged(msgspec.Struct, frozen=True, gc=False):
    """True while no key that now exists under `prefix` was written after `revision`.

    With a snapshot that saw the prefix empty at `revision` this means "still empty".
    """

    prefix: str
    revision: Revision


class Put(msgspec.Struct, frozen=True, gc=False):
    """Write `value`. With `lease`, the key lives no longer than the lease; an earlier lease is detached."""

    key: str
    value: bytes
    lease: LeaseId | None = None


class Delete(msgspec.Struct, frozen=True, gc=False):
    """Remove `key`; removing an absent key causes neither an error nor an event."""

    key: str


Compare = KeyAt | WrittenSince | PrefixUnchanged
Write = Put | Delete


class Committed(msgspec.Struct, frozen=True):
    """All compares held and all writes are done, at `revision`. Independent commits may share one."""

    revision: Revision


class Conflict(msgspec.Struct, frozen=True):
    """A compare failed and nothing was written. `failed` names the compares that did not hold."""

    failed: tuple[Compare, ...]


class Change(msgspec.Struct, frozen=True, gc=False):
    """One key written (`value`) or removed (`None`)."""

    key: str
    value: bytes | None


class Batch(msgspec.Struct, frozen=True):
    """The changes of one or more whole commits, up to and including `revision`; never a part of a commit."""

    revision: Revision
    changes: tuple[Change, ...]


class Notice(str):
    """A line of `Store.problems` that names a limit of the database, which no setting removes.

    `plait status` lists it, and the cluster still counts as healthy.
    """


class StoreError(PlaitError):
    """The store or its configuration has a problem; the message names the remedy."""


class StoreUnavailable(StoreError):
    """The store can't be reached or gave no answer in time. Nothing is known about a commit under way."""


class StoreUntrusted(StoreUnavailable):
    """The store runs, but it or this client has refused the other's certificate."""


class StoreDenied(StoreError):
    """The store's user has no right to one of the keys. Nothing was written."""


class StoreReplaced(StoreError):
    """The store was removed or replaced while in use: open it anew."""


class CommitsLost(StoreReplaced):
    """The store lacks commits that this client has seen, after a failover or a restore: open it anew."""


class Compacted(StoreError):
    """The watch asked for history that is gone. Take a new snapshot and compare."""


class LeaseLost(StoreError):
    """The lease has expired or was revoked; whatever was under it is gone."""


MAX_COMMIT_OPS = 120
"""Writes or compares that one commit may have (etcd allows 128 by default)."""

FENCE_OPS = 3
"""Compares, writes or keys that a driver accepts beyond `MAX_COMMIT_OPS`: an agent fences its commits and
reads with them (`agent/feeds/known_store.py`).
"""

MAX_COMMIT_BYTES = 1_000_000
"""Keys and values that one commit may write, together (etcd allows 1.5 MiB for a request by default)."""


class Reader(Protocol):
    """The part of a store that listings need. Every method may raise `StoreUnavailable`."""

    async def snapshot(self, prefix: str) -> Snapshot:
        """Return all keys that start with `prefix`, at one revision. A subclass inherits this method."""
        return (await self.snapshots([prefix]))[0]

    async def snapshots(self, prefixes: Sequence[str]) -> list[Snapshot]:
        """Return snapshots of several prefixes, all at one revision, in fewer requests than one for each."""
        ...

    async def first(self, prefix: str, count: int) -> Snapshot:
        """Return the first `count` keys under `prefix`. The cost does not depend on how many more exist."""
        ...

    async def get(self, keys: Sequence[str]) -> Snapshot:
        """Return those of `keys` that exist, all at one revision (at most `MAX_COMMIT_OPS` keys)."""
        ...


class Store(Reader, Protocol):
    """A store as Plait uses it. Every method may raise `StoreUnavailable`; none blocks the event loop."""

    async def commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> Committed | Conflict:
        """Apply all `writes` if all `compares` hold; at most `MAX_COMMIT_OPS` of each, one write per key.

        Without an effect (no writes, or only deletes of absent keys) the revision stays as it is. Raises
        LeaseLost if a `Put` names a lease that is gone, ValueError if the limits (`MAX_COMMIT_OPS`,
        `MAX_COMMIT_BYTES`) are exceeded.
        """
        ...

    def watch(self, prefix: str, after: Revision) -> AsyncGenerator[Batch, None]:
        """Yield every change under `prefix` after revision `after`, in order, each once.

        The watch resumes by itself after a short outage of the server. Changes for a slow reader are not
        buffered without bound: they are read from the history. Raises `Compacted` when the needed history is
        gone, and may raise it for a revision that the store has not reached, because such a store was
        restored from a backup. Raises `StoreUnavailable` when the server stays unavailable; ends when the
        store is closed. Close it with `contextlib.aclosing` (or aclose), which frees everything at once.
        """
        ...

    async def grant(self, ttl_s: float) -> LeaseId:
        """Return a new lease that lasts `ttl_s` seconds (at least 1) from now and from every `keep_alive`."""
        ...

    async def keep_alive(self, lease: LeaseId) -> None:
        """Renew the lease. Raises LeaseLost when it is gone."""
        ...

    async def revoke(self, lease: LeaseId) -> None:
        """End the lease and remove its keys at once; a lease that is gone is not an error."""
        ...

    async def problems(self) -> tuple[str, ...]:
        """Return the problems to solve before writes fail: one line each, with the remedy.

        A line may be a `Notice`.
        """
        ...

    async def close(self) -> None:
        """Close connections and files; watches end. Leases are left to expire."""
        ...


def split_notices(lines: Sequence[str]) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the problems and the notices among the lines of `Store.problems`."""
    problems = tuple(line for line in lines if not isinstance(line, Notice))
    return problems, tuple(str(line) for line in lines if isinstance(line, Notice))


class Driver(Store, Protocol):
    """The object that a driver returns for a URL. It bounds its history without being asked."""

    async def compact(self, revision: Revision) -> None:
        """Compact the history before `revision` now, so that a test need not wait for it."""
        ...
