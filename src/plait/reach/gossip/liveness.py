"""The live hosts, by leases and by gossip: gossip knows sooner, and also while the store is unavailable.

    alive by gossip     the host is alive, whether it reaches the store or not
    dead by gossip      the host is dead, unless its switch answers; if its lease still exists `grace_s`
                        later, its agent has stopped gossiping, and the lease decides
    unknown to gossip   the lease decides
    unattended          gossip's verdict does not count, until the agent has its lease and gossips again

While the store is unavailable, leases are not known, so gossip decides alone.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import aclosing

from plait.model.entities import LiveHost
from plait.reach.hosts import HostDown, HostEvent, HostsKnown, HostUp, Living
from plait.runtime.tasks import wait_at_most
from plait.store.follow import Available, Unavailable

_SLOW_STORE_S = 1.0


class Gossiped:
    """Hosts by gossip: their records, and which of them are alive or dead.

    `excused`: hosts that count although they may be dead, because their switches outlive their agents.
    `kept`: likewise, where gossip has missed the agent before its lease was seen to end.
    `unproven`: hosts whose gossip may be another host's, so that their leases decide.
    """

    def __init__(self) -> None:
        self.records: dict[str, LiveHost] = {}
        self.alive: set[str] = set()
        self.dead: set[str] = set()
        self.excused: set[str] = set()
        self.kept: dict[str, LiveHost] = {}
        self.unproven: set[str] = set()

    def excuse(self, name: str, leased: LiveHost | None) -> None:
        """Decide anew whether a host is excused; `leased` is its record by the leases.

        A host that is back without a public key will not gossip again.
        """
        if leased is not None and leased.is_unattended:
            self.excused.add(name)
        elif leased is None or not leased.public_key or name in self.alive:
            self.excused.discard(name)


class HostStates:
    """Decides on each host's state by leases and gossip. No clock: `now` is monotonic seconds."""

    def __init__(self, gossiped: Gossiped, grace_s: float) -> None:
        self._gossiped = gossiped
        self._grace_s = grace_s
        self._leased: dict[str, LiveHost] = {}
        self._ignored_until: dict[str, float] = {}
        """Hosts whose leases don't count, until when."""
        self._reported: dict[str, LiveHost] = {}
        self._is_away = False

    def lease(self, event: HostEvent, now: float) -> list[HostEvent]:
        """Return the events that follow from a lease's event."""
        match event:
            case HostUp(record):
                self._leased[record.name] = record
                return self.update(record.name, now)
            case HostDown(name):
                self._leased.pop(name, None)
                return self.update(name, now)
            case Unavailable():
                self._is_away = True
            case Available():
                self._is_away = False
                self._ignored_until = dict.fromkeys(self._ignored_until, now + self._grace_s)
        return [event]

    def update(self, name: str, now: float) -> list[HostEvent]:
        """Return the events that follow from a change of the host's lease or gossip."""
        if name not in self._gossiped.dead or name in self._gossiped.excused or name not in self._leased:
            self._ignored_until.pop(name, None)
        else:
            self._ignored_until.setdefault(name, now + self._grace_s)
        record = self._living_record(name, now)
        before = self._reported.pop(name, None)
        if record is not None:
            self._reported[name] = record
        if record == before:
            return []
        return [HostDown(name) if record is None else HostUp(record)]

    def tick(self, now: float) -> list[HostEvent]:
        """End the periods in which leases are ignored, and return the resulting events."""
        return [event for name in list(self._ignored_until) for event in self.update(name, now)]

    def next_deadline(self, now: float) -> float | None:
        """When `tick` has something to do."""
        coming = [until for until in self._ignored_until.values() if until > now]
        return None if self._is_away else min(coming, default=None)

    def _living_record(self, name: str, now: float) -> LiveHost | None:
        leased = self._leased.get(name)
        if name in self._gossiped.unproven:
            return leased
        if name in self._gossiped.alive:
            return self._gossiped.records.get(name, leased)
        ignored_until = self._ignored_until.get(name)
        if ignored_until is not None and (self._is_away or now < ignored_until):
            leased = None
        return leased or self._gossiped.kept.get(name)


class GossipLiving:
    """Yields the live hosts to each caller, as `Living` demands; `leased`: the live hosts by leases.

    `on_leased` gets the hosts with leases, because gossip can reach other members there.
    """

    def __init__(
        self, leased: Living, *, grace_s: float, on_leased: Callable[[Iterable[LiveHost]], None]
    ) -> None:
        self.gossiped = Gossiped()
        self.is_known = asyncio.Event()
        """Set as soon as the leases are read, or the store can't be reached, or is slow (`wait_known`)."""
        self._has_store = False
        self._leased = leased
        self._grace_s = grace_s
        self._on_leased = on_leased
        self._leases: dict[str, LiveHost] = {}
        self._callers: set[asyncio.Queue[HostEvent | str | None]] = set()

    async def wait_known(self) -> None:
        """Wait for the leases. The hosts of the state cache will do if the store is slow."""
        await wait_at_most(self.is_known, _SLOW_STORE_S)
        if self._leases and not self.is_known.is_set():
            self.is_known.set()
            self._on_leased(self._leases.values())
        await self.is_known.wait()

    def attended(self, name: str) -> LiveHost | None:
        """Return a host's record if the store answers, and has the host's lease."""
        leased = self._leases.get(name)
        return leased if self._has_store and leased is not None and not leased.is_unattended else None

    def record_of(self, name: str) -> LiveHost | None:
        """Return a host's record. A starting agent gossips none yet, but the store has its predecessor's."""
        return self.gossiped.records.get(name) or self._leases.get(name)

    def changed(self, host: str) -> None:
        """Note that the host's state by gossip has changed."""
        self.gossiped.excuse(host, self._leases.get(host))
        for caller in self._callers:
            caller.put_nowait(host)

    async def __call__(self) -> AsyncGenerator[HostEvent, None]:
        """Ends when the leases' source does."""
        clock = asyncio.get_running_loop().time
        states = HostStates(self.gossiped, self._grace_s)
        queue: asyncio.Queue[HostEvent | str | None] = asyncio.Queue()
        for host in sorted(self.gossiped.records):
            queue.put_nowait(host)
        self._callers.add(queue)
        carrying = asyncio.create_task(self._carry(queue))
        try:
            while True:
                events: list[HostEvent] = []
                try:
                    async with asyncio.timeout_at(states.next_deadline(clock())):
                        item = await queue.get()
                except TimeoutError:
                    events = states.tick(clock())
                else:
                    if item is None:
                        await carrying
                        return
                    if isinstance(item, str):
                        events = states.update(item, clock())
                    else:
                        events = states.lease(item, clock())
                for event in events:
                    yield event
        finally:
            self._callers.discard(queue)
            carrying.cancel()
            await asyncio.gather(carrying, return_exceptions=True)

    async def _carry(self, queue: asyncio.Queue[HostEvent | str | None]) -> None:
        try:
            async with aclosing(self._leased()) as events:
                async for event in events:
                    self._note(event)
                    queue.put_nowait(event)
        finally:
            queue.put_nowait(None)

    def _note(self, event: HostEvent) -> None:
        match event:
            case HostUp(record):
                self._leases[record.name] = record
                self.gossiped.excuse(record.name, record)
            case HostDown(name):
                self._leases.pop(name, None)
                self.gossiped.excuse(name, None)
            case HostsKnown() | Unavailable() | Available():
                self._has_store = not isinstance(event, Unavailable)
                self.is_known.set()
        if self.is_known.is_set():
            self._on_leased(self._leases.values())
