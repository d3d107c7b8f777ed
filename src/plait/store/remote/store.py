"""The store contract over connections that may break at any time.

Rule 1: a commit is sent once. All other requests are repeated on the next connection.
Rule 2: a new connection counts only if its history has the last commit that this client saw. Otherwise every
call raises `CommitsLost` from then on, because revisions of two histories can't be compared.
Rule 3: watches report a silence of `PATIENCE_S` before any later change. Leases run on during an outage, and
agents must not take their end for the death of hosts (`reach/liveness.py`).
Rule 4: clients end the leases that are due, by the request that also shows that the server lives.

Jumping to a higher revision after each failover instead would make agents obey the older state.
"""

import asyncio
import random
import secrets
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing, suppress
from functools import partial
from typing import TypeVar

from plait.runtime.retry import Retry
from plait.runtime.tasks import wait_at_most
from plait.store.api import (
    Batch,
    CommitsLost,
    Committed,
    Compacted,
    Compare,
    Conflict,
    Driver,
    LeaseId,
    LeaseLost,
    Notice,
    Revision,
    Snapshot,
    StoreError,
    StoreUnavailable,
    Write,
    split_notices,
)
from plait.store.interest import Watch
from plait.store.limits import check_commit, check_get, check_ttl
from plait.store.remote.connection import ANSWER_TIMEOUT_S, Connection, Head
from plait.store.remote.servers import unreachable
from plait.store.url import Address

T = TypeVar("T")

HEARTBEAT_S = 2.0
PATIENCE_S = 5.0
"""How long requests and watches try to reach a server. It is less than two thirds of an agent's lease."""
LEASE_BITS = 62

_WATCH_READS = 8
"""Requests of watches in flight: a thousand watches that resume must not delay the renewal of a lease."""


class RemoteStore(Driver):
    """A driver that calls `dial` at first use, and whenever its connection has ended.

    `dial` raises StoreError. `problems` names those of `servers` that are down. A connection that takes
    longer than `renewal_timeout_s` to renew a lease is replaced.
    """

    def __init__(
        self,
        dial: Callable[[], Awaitable[Connection]],
        servers: Sequence[Address] = (),
        *,
        renewal_timeout_s: float = ANSWER_TIMEOUT_S,
    ) -> None:
        self._dial = dial
        self._servers = servers
        self._renewal_timeout_s = renewal_timeout_s
        self._connection: Connection | None = None
        self._dialling: asyncio.Task[Connection] | None = None
        self._retry = Retry()
        self._seen = Head()
        self._loss: str | None = None
        self._silence: asyncio.TimerHandle | None = None
        self._outages = 0
        self._granted = asyncio.Event()
        self._watch_reads = asyncio.Semaphore(_WATCH_READS)
        self._closing: asyncio.Task[None] | None = None

    async def snapshots(self, prefixes: Sequence[str]) -> list[Snapshot]:
        return await self._ask(lambda connection: connection.read(prefixes, None))

    async def first(self, prefix: str, count: int) -> Snapshot:
        return (await self._ask(lambda connection: connection.read([prefix], count)))[0]

    async def get(self, keys: Sequence[str]) -> Snapshot:
        check_get(keys)
        return await self._ask(lambda connection: connection.get(keys))

    async def commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> Committed | Conflict:
        check_commit(compares, writes)
        connection = await self._connected()
        outcome = await connection.call(lambda: connection.commit(compares, writes))
        if outcome is None:
            raise LeaseLost("the lease of a write is gone: grant a new one and write again")
        return outcome

    async def watch(self, prefix: str, after: Revision) -> AsyncGenerator[Batch, None]:
        self._check_usable()
        outages = self._outages
        try:
            while True:
                connection = await self._connected()
                watch = Watch(prefix[: prefix.rfind("/") + 1], after)
                async with aclosing(self._batches(connection, watch, prefix)) as batches:
                    async for batch in batches:
                        if outages != self._outages:
                            raise StoreUnavailable(
                                f"{connection.name}: no answer for {PATIENCE_S:g} s", "check the server"
                            )
                        if batch.changes:
                            yield batch
                after = watch.after
        except StoreError:
            if self._closing is None:
                raise

    async def grant(self, ttl_s: float) -> LeaseId:
        check_ttl(ttl_s)
        # A counter would repeat ids after a failover that loses commits.
        lease = LeaseId(secrets.randbits(LEASE_BITS) + 1)
        await self._ask(lambda connection: connection.grant(lease, ttl_s))
        self._granted.set()
        return lease

    async def keep_alive(self, lease: LeaseId) -> None:
        if not await self._ask(lambda connection: connection.keep_alive(lease), self._renewal_timeout_s):
            raise LeaseLost(f"lease {lease} is gone: grant a new one and write its keys again")

    async def revoke(self, lease: LeaseId) -> None:
        await self._ask(lambda connection: connection.revoke(lease))

    async def compact(self, revision: Revision) -> None:
        await self._ask(lambda connection: connection.compact(revision))

    async def problems(self) -> tuple[str, ...]:
        async def named(connection: Connection) -> list[str]:
            problems, notices = split_notices(await connection.problems())
            name = connection.name
            return [
                *(f"{name}: {line}" for line in problems),
                *(Notice(f"{name}: {line}") for line in notices),
            ]

        return (*await self._ask(named), *await unreachable(self._servers))

    async def close(self) -> None:
        self._closing = self._closing or asyncio.create_task(self._close())
        await asyncio.shield(self._closing)

    async def _close(self) -> None:
        if self._dialling is not None:
            self._dialling.cancel()
            await asyncio.wait([self._dialling])
        if self._connection is not None:
            await self._connection.close()
        if self._silence is not None:
            self._silence.cancel()

    async def _batches(
        self, connection: Connection, watch: Watch, prefix: str
    ) -> AsyncGenerator[Batch, None]:
        """Yield a batch, maybe an empty one, each time that `watch` is woken, until the connection ends."""
        with connection.following(watch), suppress(StoreUnavailable):
            async with self._watch_reads:
                await connection.call(partial(connection.reconcile_subscription, watch.prefix))
            while connection.failure is None:
                await watch.wait()
                if (first := watch.begin_reading()) is None:
                    yield Batch(watch.after, ())
                    continue
                async with self._watch_reads:
                    history = await connection.call(partial(connection.history, prefix, first))
                if history is None or watch.after > connection.head.revision:
                    raise Compacted(f"revision {first} is not in the store's history: take a new snapshot")
                watch.end_reading(history.batch.revision, more=history.more)
                yield history.batch

    async def _ask(
        self, request: Callable[[Connection], Awaitable[T]], timeout_s: float = ANSWER_TIMEOUT_S
    ) -> T:
        """Send a request that may be repeated."""
        clock = asyncio.get_running_loop().time
        deadline = clock() + PATIENCE_S
        while True:
            connection = await self._connected()
            try:
                return await connection.call(partial(request, connection), timeout_s)
            except StoreUnavailable:
                if clock() > deadline:
                    raise

    async def _connected(self) -> Connection:
        """Return a connection that has not ended; all callers share one attempt. Raises StoreError."""
        clock = asyncio.get_running_loop().time
        deadline = clock() + PATIENCE_S
        self._check_usable()
        if self._connection is not None and self._connection.failure is None:
            return self._connection
        while True:
            if self._dialling is None or self._dialling.done():
                pause_s = 0 if self._dialling is None else self._retry.next_delay_s()
                self._dialling = asyncio.create_task(self._reconnect(pause_s))
                self._dialling.add_done_callback(lambda task: task.cancelled() or task.exception())
            attempt = self._dialling
            await asyncio.wait([attempt])
            self._check_usable()
            if attempt.cancelled():
                # A library has cancelled a future of its own. Passed on, this would end the caller silently.
                if clock() > deadline:
                    raise StoreUnavailable("the connection ended while it was made", "check the server")
            elif not isinstance(attempt.exception(), StoreUnavailable) or clock() > deadline:
                return attempt.result()

    async def _reconnect(self, pause_s: float) -> Connection:
        if self._connection is not None:
            self._seen = self._connection.head
            await self._connection.close()
            self._connection = None
        await asyncio.sleep(pause_s)
        connection = await self._dial()
        try:
            await self._check_history(connection)
            due_s = await self._beat(connection)
        except BaseException:
            await connection.close()
            raise
        self._connection = connection
        connection.spawn(partial(self._keep_beating, connection, due_s))
        return connection

    async def _check_history(self, connection: Connection) -> None:
        seen = self._seen
        if not seen.revision:
            return
        stamp = await connection.call(partial(connection.stamp, seen.revision))
        if connection.head.revision < seen.revision or stamp not in (None, seen.stamp):
            self._loss = (
                f"{connection.name} has lost commits (revision {seen.revision}) by a failover or a restore: "
                "see 'plait status', and start this program again"
            )
            raise CommitsLost(self._loss)

    async def _keep_beating(self, connection: Connection, due_s: float) -> None:
        while True:
            # The first client ends a lease for all, so they need not come at once.
            await wait_at_most(self._granted, min(HEARTBEAT_S, due_s + random.uniform(0.01, 0.2)))
            self._granted.clear()
            due_s = await self._beat(connection)
            self._retry.succeeded()

    async def _beat(self, connection: Connection) -> float:
        """End the leases that are due, and return the seconds until the next one is."""
        try:
            due_s = await connection.call(connection.expire)
        except StoreUnavailable:
            raise
        except StoreError:
            # A server that refuses writes can still be read. It renews no lease, so this is an outage.
            return HEARTBEAT_S
        if self._silence is not None:
            self._silence.cancel()
        self._silence = asyncio.get_running_loop().call_later(PATIENCE_S, self._report_outage)
        return HEARTBEAT_S if due_s is None else max(0, due_s)

    def _report_outage(self) -> None:
        self._outages += 1
        self._silence = asyncio.get_running_loop().call_later(PATIENCE_S, self._report_outage)
        if self._connection is not None:
            self._connection.interest.wake_all()

    def _check_usable(self) -> None:
        if self._closing is not None:
            raise StoreError("the store is closed", "open it again")
        if self._loss is not None:
            raise CommitsLost(self._loss)
