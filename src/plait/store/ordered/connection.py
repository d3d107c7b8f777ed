"""A replica that follows a list. A read first waits for the list's last entry, so it is never stale."""

import asyncio
import secrets
import time
from collections.abc import Awaitable, Callable, Sequence

import msgspec

from plait.store.api import (
    Compacted,
    Compare,
    Driver,
    LeaseId,
    Revision,
    Snapshot,
    StoreError,
    StoreUnavailable,
    Write,
)
from plait.store.interest import History
from plait.store.ordered.entries import Commit, Entry, Renew, Request, Revoke
from plait.store.ordered.log import MAX_ENTRY_BYTES, Log, Pulses
from plait.store.ordered.pulses import FEW_LEASES, LIST_EVERY_S, PulseRing
from plait.store.ordered.replica import Outcome, Replica, parts_of
from plait.store.remote.arguments import flat_compare, flat_write
from plait.store.remote.connection import ANSWER_TIMEOUT_S, Connection, is_refusal, reason_of
from plait.store.remote.servers import opened
from plait.store.remote.store import LEASE_BITS, RemoteStore
from plait.store.url import Address

LOAD_TIMEOUT_S = 30.0
RENEWAL_TIMEOUT_S = 3.5
"""If one member hangs, the clients of the others see no outage.

So the clients of the hanging member must leave it before their leases expire.
"""
CLOCKS_DIFFER_S = 60.0
"""How far the clocks of hosts may be apart before `problems` reports a lease as abandoned."""

_ID_BITS = 63


def ordered_store(connect: Callable[[], Awaitable[Log]], servers: Sequence[Address] = ()) -> Driver:
    """Return the store in the list that `connect` opens, at first use and after each fault.

    `connect` raises StoreError. `problems` names those of `servers` that are down.
    """

    async def dial() -> Connection:
        return await opened(OrderedConnection(await connect()))

    return RemoteStore(
        dial, servers, renewal_timeout_s=RENEWAL_TIMEOUT_S if len(servers) > 1 else ANSWER_TIMEOUT_S
    )


class OrderedConnection(Connection):
    """Reads `log` from its beginning, for as long as the connection lasts."""

    def __init__(self, log: Log) -> None:
        super().__init__(log.name)
        self._log = log
        self._replica = Replica(self.interest)
        self._contents = self._replica.contents
        self._pulses = log if isinstance(log, Pulses) else None
        self._may_pulse = self._pulses is not None
        self._ring = PulseRing(self._replica.leases, secrets.randbits(LEASE_BITS))
        self._outcomes: dict[int, asyncio.Future[Outcome]] = {}
        self._advanced = asyncio.Event()
        self._checkpointing: asyncio.Task[None] | None = None
        self._clock = asyncio.get_running_loop().time

    async def open(self) -> None:
        self.spawn(self._follow)
        await self.call(self.catch_up, LOAD_TIMEOUT_S)

    async def catch_up(self) -> None:
        """Wait until the replica has every entry that was appended before now."""
        known = self._replica.position
        last = await self._log.last()
        if last < known:
            raise StoreUnavailable("its data was removed or replaced")
        while self._replica.position < last:
            self._advanced.clear()
            await self._advanced.wait()

    async def read(self, prefixes: Sequence[str], most: int | None) -> list[Snapshot]:
        await self.catch_up()
        return [self._contents.snapshot(prefix, most) for prefix in prefixes]

    async def get(self, keys: Sequence[str]) -> Snapshot:
        await self.catch_up()
        return self._contents.get(keys)

    async def commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> Outcome:
        return await self._submit(Commit([*map(flat_compare, compares)], [*map(flat_write, writes)]))

    async def history(self, prefix: str, first: Revision) -> History | None:
        if first > self._contents.revision + 1:
            await self.catch_up()
        try:
            return self._contents.history(prefix, first)
        except Compacted:
            return None

    async def stamp(self, revision: Revision) -> int | None:
        if revision > self._contents.revision:
            # A leader that was just elected or deposed may lag. Only a write proves that commits are lost.
            await self._submit(Commit([], []))
        return self._replica.stamp(revision)

    async def subscribe(self, directory: str) -> None:
        """The replica receives all commits anyway."""

    async def unsubscribe(self, directory: str) -> None:
        """See `subscribe`."""

    async def grant(self, lease: LeaseId, ttl_s: float) -> None:
        spare_s = LIST_EVERY_S if self._may_pulse else 0
        await self._submit(Renew(lease, time.time(), ttl_s + spare_s, ttl_s))

    async def keep_alive(self, lease: LeaseId) -> bool:
        began = self._clock()
        if await self._pulse(lease):
            self._ring.note_pulsed(lease, began)
            return True
        has_pulses = self._may_pulse and len(self._replica.leases) > FEW_LEASES
        if await self._submit(Renew(lease, time.time(), has_pulses=has_pulses)) is None:
            return False
        self._ring.note_listed(lease, began)
        return True

    async def revoke(self, lease: LeaseId) -> None:
        await self._end(Revoke(lease))

    async def expire(self) -> float | None:
        # Read the clock first: a renewal up to this moment is in the replica afterwards.
        now = self._clock()
        await self.catch_up()
        while overdue := self._replica.overdue(now):
            await self._end(secrets.choice(overdue))
        await self._watch_pulses(now)
        deadline = min((*self._replica.deadlines(), *self._ring.deadlines()), default=None)
        return None if deadline is None else deadline - self._clock()

    async def compact(self, revision: Revision) -> None:
        await self.catch_up()
        self._contents.compact(revision)

    async def problems(self) -> list[str]:
        found = await self._log.problems()
        await self.catch_up()
        if self._replica.has_diverged:
            found.append(
                "its servers have different copies of the store: "
                "move to a new store by 'plait store copy', then run 'plait audit'"
            )
        if await self._is_abandoned():
            found.append(
                "no agent renews its lease, so dead hosts appear to be alive: start one, or set the clock"
            )
        return found

    async def close(self) -> None:
        try:
            if self._checkpointing is not None:
                await asyncio.wait([self._checkpointing], timeout=ANSWER_TIMEOUT_S)
        finally:
            await super().close()

    async def disconnect(self) -> None:
        await self._log.close()

    async def _pulse(self, lease: LeaseId) -> bool:
        """Renew a lease beside the list; False if that is not possible, or not enough."""
        if self._pulses is None or not self._ring.is_pulse_enough(lease, self._clock()):
            return False
        await self.catch_up()
        try:
            if lease in self._replica.leases:
                await self._pulses.write_pulse(lease, time.time_ns())
        except StoreError as error:
            if not is_refusal(error):
                raise
            self._may_pulse = False
            return False
        return self._ring.is_pulse_enough(lease, self._clock())

    async def _watch_pulses(self, asked: float) -> None:
        """End the watched leases whose pulses have stopped. The replica has caught up since `asked`."""
        read: set[LeaseId] = set()
        while self._pulses is not None and (unread := self._ring.watched() - read):
            read |= unread
            for lease in unread:
                pulse = await self._pulses.read_pulse(lease)
                held = self._replica.leases.get(lease)
                if held and self._ring.is_overdue(lease, held, pulse, asked=asked, answered=self._clock()):
                    await self._end(Revoke(lease, held.renewed))

    async def _end(self, request: Revoke) -> None:
        held = self._replica.leases.get(request.lease)
        await self._submit(request)
        if (
            self._pulses is not None
            and held
            and held.has_pulses
            and request.lease not in self._replica.leases
        ):
            await self._pulses.remove_pulse(request.lease)

    async def _is_abandoned(self) -> bool:
        """Whether no lease is renewed and one is overdue. Commands end too soon to see a lease expire."""
        is_overdue = False
        for lease, held in list(self._replica.leases.items()):
            pulse = await self._pulses.read_pulse(lease) if self._pulses and held.has_pulses else 0
            silent_s = time.time() - max(held.unix_s, pulse / 1e9) - CLOCKS_DIFFER_S
            if silent_s <= 0:
                return False
            is_overdue |= silent_s > held.life_s
        return is_overdue

    async def _submit(self, request: Request) -> Outcome:
        """Append a request, and return its outcome when the replica has reached it."""
        entry = Entry(secrets.randbits(_ID_BITS), request, self._replica.seen)
        data = msgspec.msgpack.encode(entry)
        if len(data) > MAX_ENTRY_BYTES:
            raise StoreError(f"a commit has {len(data)} bytes, at most {MAX_ENTRY_BYTES}", "split it")
        self._outcomes[entry.id] = asyncio.get_running_loop().create_future()
        try:
            await self._log.append(data)
            return await self._outcomes[entry.id]
        finally:
            del self._outcomes[entry.id]

    async def _follow(self) -> None:
        try:
            async for position, data in self._log.entries():
                self._receive(position, data)
            self.fail("it has closed the connection")
        except StoreError as error:
            self.fail(reason_of(error))

    def _receive(self, position: int, data: bytes) -> None:
        applied = self._replica.receive(position, data, self._clock())
        self.advance(self._contents.revision, self._replica.stamp(self._contents.revision) or 0)
        self._advanced.set()
        if applied is None or applied.id not in self._outcomes:
            return
        self._outcomes[applied.id].set_result(applied.outcome)
        if applied.is_checkpoint_due and (self._checkpointing is None or self._checkpointing.done()):
            self._checkpointing = self.spawn(self._write_checkpoint)

    async def _write_checkpoint(self) -> None:
        as_of, checkpoint = self._replica.position, self._replica.checkpoint()
        for part in await asyncio.to_thread(parts_of, checkpoint, id=secrets.randbits(_ID_BITS), as_of=as_of):
            await self._submit(part)
        # Keep the entries since the previous checkpoint: a reader that lags would have to begin anew.
        if previous := self._replica.checkpoint_before(as_of):
            await self._log.trim(previous)
