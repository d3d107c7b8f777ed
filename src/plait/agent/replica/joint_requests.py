"""Sends the requests that tasks make in one turn of the event loop to the store as one request.

A request costs the agent and etcd far more than its keys do. So the writer plans each port by itself, and
twenty ports still need few round trips.

Rule 1: commits are joined only if neither writes a key that the other writes or compares.
Rule 2: after a joint request's conflict or refusal each is sent alone, so each caller gets its own answer.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from itertools import chain, islice
from typing import Generic, NamedTuple, TypeVar

from plait.intent.commit.transactions import subject
from plait.store.api import (
    MAX_COMMIT_BYTES,
    MAX_COMMIT_OPS,
    Committed,
    Compare,
    Conflict,
    Put,
    Snapshot,
    Store,
    StoreError,
    StoreUnavailable,
    Write,
)

Q = TypeVar("Q")
A = TypeVar("A")


class _Commit(NamedTuple):
    compares: Sequence[Compare]
    writes: Sequence[Write]

    def affects(self, other: "_Commit") -> bool:
        touched = (*map(subject, other.compares), *(write.key for write in other.writes))
        return any(write.key.startswith(touched) for write in self.writes)


class JointRequests:
    """The calls `get`, `snapshots` and `commit` of a store."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._gets = _Batches(_keys_fit, self._get_all)
        self._snapshots = _Batches(_keys_fit, self._snapshot_all)
        self._commits = _Batches(_commit_fits, self._commit_all, may_repeat=False)

    async def get(self, keys: Sequence[str]) -> Snapshot:
        return await self._gets.join(keys) or await self._store.get(keys)

    async def snapshots(self, prefixes: Sequence[str]) -> list[Snapshot]:
        return await self._snapshots.join(prefixes) or await self._store.snapshots(prefixes)

    async def commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> Committed | Conflict:
        joint = await self._commits.join(_Commit(compares, writes))
        return joint or await self._store.commit(compares, writes)

    async def _get_all(self, requests: list[Sequence[str]]) -> list[Snapshot]:
        found = await self._store.get(sorted(set(chain(*requests))))
        return [
            Snapshot(found.revision, {key: item for key, item in found.items.items() if key in keys})
            for keys in map(set, requests)
        ]

    async def _snapshot_all(self, requests: list[Sequence[str]]) -> list[list[Snapshot]]:
        found = iter(await self._store.snapshots(list(chain(*requests))))
        return [list(islice(found, len(prefixes))) for prefixes in requests]

    async def _commit_all(self, commits: list[_Commit]) -> list[Committed]:
        outcome = await self._store.commit(*_joined(commits))
        return [outcome] * len(commits) if isinstance(outcome, Committed) else []


def _keys_fit(batch: list[Sequence[str]], keys: Sequence[str]) -> bool:
    return sum(map(len, batch)) + len(keys) <= MAX_COMMIT_OPS


def _commit_fits(batch: list[_Commit], new: _Commit) -> bool:
    old = _joined(batch)
    compares, writes = _joined([old, new])
    size_bytes = sum(len(write.value) for write in writes if isinstance(write, Put))
    is_small = max(len(compares), len(writes)) <= MAX_COMMIT_OPS and size_bytes <= MAX_COMMIT_BYTES // 2
    return is_small and not old.affects(new) and not new.affects(old)


def _joined(commits: list[_Commit]) -> _Commit:
    compares = dict.fromkeys(compare for commit in commits for compare in commit.compares)
    return _Commit(list(compares), [write for commit in commits for write in commit.writes])


class _Batch(Generic[Q, A]):
    def __init__(self, first: Q) -> None:
        self.requests = [first]
        self.answers: list[A] | StoreUnavailable = []
        self.is_over = asyncio.Event()


class _Batches(Generic[Q, A]):
    """The first caller of a batch sends it. `send` returns an answer for each request, or none at all.

    `may_repeat`: the others send their requests again if that caller is cancelled while it waits.
    """

    def __init__(
        self,
        fits: Callable[[list[Q], Q], bool],
        send: Callable[[list[Q]], Awaitable[list[A]]],
        *,
        may_repeat: bool = True,
    ) -> None:
        self._may_repeat = may_repeat
        self._fits = fits
        self._send = send
        self._open: _Batch[Q, A] | None = None

    async def join(self, request: Q) -> A | None:
        """Return the answer; None if the request has to be sent alone. Raises StoreUnavailable."""
        if (batch := self._open) is not None and self._fits(batch.requests, request):
            position = len(batch.requests)
            batch.requests.append(request)
            await batch.is_over.wait()
        else:
            position, batch = 0, _Batch(request)
            await self._lead(batch)
        if isinstance(batch.answers, StoreUnavailable):
            raise batch.answers
        return batch.answers[position] if batch.answers else None

    async def _lead(self, batch: _Batch[Q, A]) -> None:
        try:
            await self._collect(batch)
            if not self._may_repeat:
                batch.answers = StoreUnavailable("the request was interrupted")
            batch.answers = await self._send(batch.requests) if batch.requests[1:] else []
        except StoreError as error:
            batch.answers = error if isinstance(error, StoreUnavailable) else []
        finally:
            batch.is_over.set()

    async def _collect(self, batch: _Batch[Q, A]) -> None:
        self._open = batch
        try:
            await asyncio.sleep(0)
        finally:
            if self._open is batch:
                self._open = None
