"""Large commits that are begun together travel in one request, as nested transactions.

etcd limits a transaction to 128 compares, so bulk work has hundreds, and each request costs both sides CPU.

Rule 1: each commit succeeds or fails by its own compares. Those of one request get the same revision.
Rule 2: etcd evaluates all compares before the first write. So a commit joins others only if it neither
compares nor writes a key that they write.
Rule 3: only administrators combine, because etcd before 3.4.42 and 3.5.28 does not check roles inside nested
transactions (CVE-2026-33343).
"""

import asyncio
import math
from bisect import bisect_left
from collections.abc import Awaitable, Callable, Sequence
from time import monotonic

from plait.store.api import (
    FENCE_OPS,
    MAX_COMMIT_BYTES,
    MAX_COMMIT_OPS,
    Compare,
    PrefixUnchanged,
    Put,
    Revision,
    StoreDenied,
    Write,
)
from plait.store.etcd.client import USERS, EtcdClient
from plait.store.etcd.pb import etcd_pb2 as pb

MOST_COMBINED = 128 - MAX_COMMIT_OPS - FENCE_OPS
"""Each nested transaction takes one of the 128 operations from all of them (`checkTxnRequest` in etcd)."""
MANY_COMPARES = 64
"""Two commits with more can't be merged into one by their caller."""

_RIGHTS_HOLD_S = 10.0

Transact = Callable[[pb.TxnRequest], Awaitable[pb.TxnResponse]]
_Sending = asyncio.Task[list[Revision | None] | None]


class Combination:
    """Independent commits, in the order in which they count; `requests` are serialised."""

    def __init__(self) -> None:
        self.requests: list[bytes] = []
        self._written: set[str] = set()

    def admits(self, request: bytes, compares: Sequence[Compare], writes: Sequence[Write]) -> bool:
        size_bytes = sum(map(len, self.requests)) + len(request)
        if len(self.requests) == MOST_COMBINED or size_bytes > MAX_COMMIT_BYTES:
            return False
        keys = [each.key for each in (*compares, *writes) if not isinstance(each, PrefixUnchanged)]
        prefixes = [each.prefix for each in compares if isinstance(each, PrefixUnchanged)]
        return self._written.isdisjoint(keys) and not self._writes_below(prefixes)

    def add(self, request: bytes, writes: Sequence[Write]) -> None:
        self.requests.append(request)
        self._written.update([write.key for write in writes])

    def _writes_below(self, prefixes: Sequence[str]) -> bool:
        written = sorted(self._written) if prefixes else []
        return any(
            (at := bisect_left(written, prefix)) < len(written) and written[at].startswith(prefix)
            for prefix in prefixes
        )


class Combiner:
    """Sends commits by `transact`, which raises StoreError."""

    def __init__(self, client: EtcdClient, transact: Transact) -> None:
        self._client = client
        self._transact = transact
        self._open: tuple[Combination, _Sending] | None = None
        self._sending: set[_Sending] = set()
        self._is_administrator = False
        self._rights_read_at = -math.inf

    async def attempt(
        self, request: pb.TxnRequest, compares: Sequence[Compare], writes: Sequence[Write]
    ) -> Revision | None:
        """Send `request`, which has these compares and writes. Return its revision; None after a conflict."""
        # A lost lease would fail all commits of a request.
        leased = [write for write in writes if isinstance(write, Put) and write.lease is not None]
        if len(compares) > MANY_COMPARES and not leased:
            serialised = request.SerializeToString()
            if self._open is None or not self._open[0].admits(serialised, compares, writes):
                self._open = self._begin()
            combination, sending = self._open
            index = len(combination.requests)
            combination.add(serialised, writes)
            if revisions := await asyncio.shield(sending):
                return revisions[index]
        answer = await self._transact(request)
        return Revision(answer.header.revision) if answer.succeeded else None

    async def close(self) -> None:
        if self._sending:
            await asyncio.wait(self._sending)

    def _begin(self) -> tuple[Combination, _Sending]:
        """Return a new combination, and the task that sends it in the event loop's next turn."""
        combination = Combination()
        sending = asyncio.create_task(self._send(combination))
        self._sending.add(sending)
        sending.add_done_callback(self._sending.discard)
        # Fetch the exception, or asyncio logs it when all callers were cancelled.
        sending.add_done_callback(lambda task: task.cancelled() or task.exception())
        return combination, sending

    async def _send(self, combination: Combination) -> list[Revision | None] | None:
        """Return the outcome of each commit; None if they have to be sent one by one."""
        self._open = None
        if len(combination.requests) == 1 or not await self._may_combine():
            return None
        nested = [pb.RequestOp(request_txn=request) for request in combination.requests]
        answer = await self._transact(pb.TxnRequest(success=nested))
        revision = Revision(answer.header.revision)
        return [revision if each.response_txn.succeeded else None for each in answer.responses]

    async def _may_combine(self) -> bool:
        """Whether this client may list etcd's users: `root` may, and every client while roles are off."""
        if monotonic() > self._rights_read_at + _RIGHTS_HOLD_S:
            try:
                await self._client.ask(USERS, pb.AuthRequest())
                self._is_administrator = True
            except StoreDenied:
                self._is_administrator = False
            self._rights_read_at = monotonic()
        return self._is_administrator
