"""The live hosts of the cluster, followed in the store: for planes that go by leases, and for tunnels."""

import asyncio
from collections.abc import AsyncGenerator, Callable, Container, Iterable, Iterator, Set
from contextlib import aclosing
from typing import assert_never

import msgspec
from msgspec.structs import replace

from plait.model.cluster.reachability import HostReachability
from plait.model.entities import LiveHost
from plait.reach.liveness import Liveness
from plait.reach.refusals import Refusals
from plait.runtime.retry import Retry
from plait.store import keys
from plait.store.api import Store
from plait.store.follow import Available, Changes, Followed, Full, Unavailable, follow

GRACE_S = 15.0
"""How long after an outage of the store a host may take to renew its lease.

More than the time of a lease (8 s) and a follower's pause (3 s) together. A longer grace also keeps the
endpoints of hosts that died during the outage for longer.
"""


class HostUp(msgspec.Struct, frozen=True):
    """The host is alive; sent again when its record changes."""

    record: LiveHost


class HostDown(msgspec.Struct, frozen=True):
    """The host is dead."""

    name: str


class HostsKnown(msgspec.Struct, frozen=True):
    """All hosts that were alive at the start have been reported; sent once."""


HostEvent = HostUp | HostDown | HostsKnown | Unavailable | Available

Living = Callable[[], AsyncGenerator[HostEvent, None]]
"""Yields the live hosts to each caller, then every change: to planes, because only records of live hosts
count, and to the agent, for tunnels. All use the same function (`opening.py`). A plane that knows more hosts
than leases have, or knows them sooner, wraps the function that it gets.
"""

OnLosses = Callable[[HostReachability, Set[str]], None]
"""Gets the records of all hosts, also of unreachable ones, and the hosts whose verdict may have changed."""

Outlast = Callable[[LiveHost], AsyncGenerator[bool, None]]
"""Yields whether a host without an agent forwards, at each change. Ends when the host counts as dead."""


async def never_outlasts(host: LiveHost) -> AsyncGenerator[bool, None]:
    """The `Outlast` of an agent that does not probe other hosts."""
    yield False


async def living_hosts(
    store: Store,
    *,
    grace_s: float = GRACE_S,
    assumed_alive: Iterable[LiveHost] = (),
    retry: Retry | None = None,
    refusals: Refusals | None = None,
    on_losses: OnLosses = lambda losses, touched: None,
    confined: Container[str] = (),
) -> AsyncGenerator[HostEvent, None]:
    """Yield every live host, then every change, until the store is closed. `Liveness` decides on deaths.

    `assumed_alive`: hosts that were alive before the caller restarted. They are yielded at once, and have the
    grace period to appear in the store, because the store may have been unavailable meanwhile.
    `confined` has the names of the confined hosts at any time.
    """
    clock = asyncio.get_running_loop().time
    hosts = LeasedHosts(Liveness(grace_s), refusals or Refusals(), on_losses, confined)
    for event in hosts.assume_alive(assumed_alive, clock()):
        yield event
    async with aclosing(follow(store, keys.HOSTS, retry=retry)) as followed:
        next_change: asyncio.Future[Followed | None] = asyncio.ensure_future(_next(followed))
        try:
            while True:
                deadline = hosts.liveness.next_deadline()
                timeout_s = None if deadline is None else max(0.0, deadline - clock())
                done, _ = await asyncio.wait((next_change,), timeout=timeout_s)
                if not done:
                    events = _events(hosts.liveness.tick(clock()))
                elif (change := next_change.result()) is None:
                    return
                else:
                    next_change = asyncio.ensure_future(_next(followed))
                    events = hosts.take(change, clock())
                for event in events:
                    yield event
        finally:
            next_change.cancel()
            await asyncio.gather(next_change, return_exceptions=True)


async def _next(followed: AsyncGenerator[Followed, None]) -> Followed | None:
    return await anext(followed, None)


class LeasedHosts:
    """Turns changes of the followed records into events. No tasks, no clock."""

    def __init__(
        self, liveness: Liveness, refusals: Refusals, on_losses: OnLosses, confined: Container[str] = ()
    ) -> None:
        self._confined = confined
        self.liveness = liveness
        self._on_losses = on_losses
        self._refusals = refusals
        self._losses = HostReachability()

    def assume_alive(self, records: Iterable[LiveHost], now: float) -> list[HostEvent]:
        return [event for record in records for event in _events(self.liveness.assume_alive(record, now))]

    def take(self, change: Followed, now: float) -> list[HostEvent]:
        match change:
            case Full():
                self._refusals.forget_all(keys.HOSTS)
                records = dict(_records(change, self._refusals))
                self._losses = HostReachability(filter(None, records.values()), self._confined)
                self._on_losses(self._losses, records.keys())
                absent = sorted(self.liveness.alive - records.keys())
                return [*self._judge([*absent, *records], now), HostsKnown()]
            case Changes():
                changed = _records(change, self._refusals)
                return [event for name, record in changed for event in self._change(name, record, now)]
            case Unavailable():
                self.liveness.outage_began()
            case Available():
                self.liveness.outage_ended(now)
            case _:
                assert_never(change)
        return [change]

    def _change(self, name: str, record: LiveHost | None, now: float) -> Iterator[HostEvent]:
        if record and (before := self._losses.records.get(name)) and name not in self._confined:
            self.liveness.testified(before, record, now)
        touched = self._losses.note(name, record)
        self._on_losses(self._losses, touched)
        return self._judge(sorted(touched), now)

    def _judge(self, names: Iterable[str], now: float) -> Iterator[HostEvent]:
        for name in names:
            record = self._losses.records.get(name)
            if record is None:
                yield from _events(self.liveness.gone(name, now))
            elif self._losses.lost_by(name):
                self.liveness.lost(name, now)
            else:
                # Without these fields, because each change of a record compiles the host's endpoints again.
                yield from _events(self.liveness.seen(replace(record, misses=(), denies=())))


def _records(change: Full | Changes, refusals: Refusals) -> Iterator[tuple[str, LiveHost | None]]:
    """Yield the name and record of each host that has changed; None if it is removed or refused."""
    items = change.items.items() if isinstance(change, Full) else ((c.key, c.value) for c in change.changes)
    for key, value in items:
        name = key.removeprefix(keys.HOSTS)
        record = refusals.decode(LiveHost, key, value)
        if record is not None and record.name != name:
            refusals.refuse(key, f"it describes host {record.name!r}")
            record = None
        yield name, record


def _events(changes: Iterable[tuple[str, LiveHost | None]]) -> list[HostEvent]:
    return [HostDown(name) if record is None else HostUp(record) for name, record in changes]


class SharedHosts:
    """A `Living` that passes on the events of one call of `source`, while `run` runs.

    A slow caller's events wait for it, because the source has to read denials in time (`liveness.py`).
    `on_event` gets the source's events, and may `publish` others in their place.
    """

    def __init__(self, source: Living) -> None:
        self.on_event: Callable[[HostEvent], None] = self.publish
        self._source = source
        self._hosts: dict[str, HostUp | HostDown] = {}
        self._first: frozenset[str] = frozenset()
        self._known: tuple[HostsKnown, ...] = ()
        self._outage: tuple[Unavailable, ...] = ()
        self._has_ended = False
        self._callers: set[asyncio.Queue[HostEvent | None]] = set()

    async def run(self) -> None:
        """Run until the source ends; its callers end with it."""
        async with aclosing(self._source()) as events:
            async for event in events:
                self.on_event(event)
        self._has_ended = True
        self._pass_on(None)

    def publish(self, event: HostEvent) -> None:
        """Pass an event on to all callers, present and future."""
        self._note(event)
        self._pass_on(event)

    async def __call__(self) -> AsyncGenerator[HostEvent, None]:
        """Yield the present state as events, then every change."""
        if self._has_ended:
            return
        queue: asyncio.Queue[HostEvent | None] = asyncio.Queue()
        present: list[HostEvent] = [*self._hosts.values(), *self._known, *self._outage]
        for each in present:
            queue.put_nowait(each)
        self._callers.add(queue)
        try:
            while (event := await queue.get()) is not None:
                yield event
        finally:
            self._callers.remove(queue)

    def _note(self, event: HostEvent) -> None:
        match event:
            case HostUp(record):
                self._hosts[record.name] = event
            case HostDown(name) if name in self._first or not self._known:
                # A later caller may know the host from the state cache.
                self._hosts[name] = event
            case HostDown(name):
                self._hosts.pop(name, None)
            case HostsKnown():
                self._first, self._known = frozenset(self._hosts), (event,)
            case Unavailable():
                self._outage = (event,)
            case Available():
                self._outage = ()

    def _pass_on(self, event: HostEvent | None) -> None:
        for queue in self._callers:
            queue.put_nowait(event)
