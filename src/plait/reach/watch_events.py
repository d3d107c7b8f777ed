"""The listening side of the plane "watch": hosts and networks of interest, joined into one stream.

Rule 1: followers only carry; all joining happens in one place, in the order of one queue.
Rule 2: the queue is short; a slow consumer stops the followers, and what they miss comes as a difference.
Rule 3: a network costs one task and one watch of the store; one without interest costs nothing.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator
from contextlib import aclosing

from plait.model.entities import Endpoint
from plait.reach.api import InSync, Interest, Left, ReachEvent
from plait.reach.hosts import HostDown, HostEvent, HostsKnown, HostUp
from plait.reach.records import Records
from plait.reach.refusals import Refusals
from plait.runtime.retry import Retry
from plait.store import keys
from plait.store.api import Store
from plait.store.follow import Available, Changes, Followed, Full, Unavailable, follow, read_together

_QUEUE_LENGTH = 64

_HOSTS = ""
"""The name of the source of host events; no network has this name."""


class _Ended:
    """A source has ended; `error` if it should not have."""

    def __init__(self, error: Exception | None) -> None:
        self.error = error


_Message = Followed | HostEvent | frozenset[str] | _Ended
_Queued = tuple[asyncio.Task[None] | None, str, _Message]
_Source = (
    AsyncGenerator[Followed, None] | AsyncGenerator[HostEvent, None] | AsyncGenerator[frozenset[str], None]
)


class WatchEvents:
    """One listener of the plane, for one call of `events`."""

    def __init__(self, store: Store, host: str, *, retry: Callable[[], Retry], refusals: Refusals) -> None:
        self._store = store
        self._retry = retry
        self._queue: asyncio.Queue[_Queued] = asyncio.Queue(_QUEUE_LENGTH)
        self._sources: dict[str, asyncio.Task[None]] = {}
        self._stopping: set[asyncio.Task[None]] = set()
        self._joined = Joined(host, refusals)
        self.problem: str | None = None

    async def events(
        self, hosts: AsyncGenerator[HostEvent, None], interest: Interest
    ) -> AsyncGenerator[ReachEvent | None, None]:
        """Yield events in the networks of `interest`; None when `problem` changed. Ends with the store."""
        self._joined.records.set_apart(interest.confined)
        try:
            self._start(_HOSTS, hosts)
            changes = asyncio.create_task(self._carry("interest", interest.changes()))
            self._stopping.add(changes)
            while True:
                task, source, message = await self._queue.get()
                if isinstance(message, _Ended):
                    if message.error is not None:
                        raise message.error
                    return
                if isinstance(message, frozenset):
                    for network in self._follow_only(message):
                        yield Left(network)
                elif self._sources.get(source) is task:
                    for event in self._take(source, message):
                        yield event
        finally:
            await self._stop_all()

    def _take(self, source: str, event: Followed | HostEvent) -> Iterable[ReachEvent | None]:
        match event:
            case Unavailable() | Available() if source == _HOSTS:
                self.problem = event.reason if isinstance(event, Unavailable) else None
                return [None]
            case HostUp() | HostDown() | HostsKnown():
                return self._joined.take_host(event)
            case Full() | Changes():
                return self._joined.take_network(source, event)
        return []

    def _follow_only(self, networks: frozenset[str]) -> list[str]:
        """Follow exactly these networks; return those that are no longer followed."""
        left = [name for name in self._sources if name != _HOSTS and name not in networks]
        for network in left:
            task = self._sources.pop(network)
            self._stopping.add(task)
            task.add_done_callback(self._stopping.discard)
            task.cancel()
            self._joined.forget(network)
        begin = {network: keys.reach.prefix(network) for network in sorted(networks - self._sources.keys())}
        first = read_together(self._store.snapshots, begin.values())
        for network, prefix in begin.items():
            self._start(network, follow(self._store, prefix, retry=self._retry(), first=first[prefix]))
        return left

    def _start(self, source: str, events: _Source) -> None:
        self._sources[source] = asyncio.create_task(self._carry(source, events))

    async def _carry(self, source: str, events: _Source) -> None:
        task = asyncio.current_task()
        try:
            async with aclosing(events) as stream:
                async for one in stream:
                    await self._queue.put((task, source, one))
                    del one  # It may be a whole network, which would stay until its next change.
        except Exception as error:
            await self._queue.put((task, source, _Ended(error)))
        else:
            await self._queue.put((task, source, _Ended(None)))

    async def _stop_all(self) -> None:
        tasks = [*self._sources.values(), *self._stopping]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


class Joined:
    """The endpoints in the networks of interest, and the events that changes cause. No tasks, no clock."""

    def __init__(self, host: str, refusals: Refusals) -> None:
        self.refusals = refusals
        self._host = host
        self.records = Records()
        # This host counts itself as alive, whether the store has its record or not.
        self.records.host_up(host)
        self._hosts_known = False
        self._complete: set[str] = set()

    def take_host(self, event: HostUp | HostDown | HostsKnown) -> list[ReachEvent]:
        match event:
            case HostUp(record):
                return [*self.records.host_up(record.name)]
            case HostDown(name):
                return [*self.records.host_down(name)] if name != self._host else []
            case HostsKnown():
                self._hosts_known = True
                return [InSync(network) for network in sorted(self._complete)]

    def take_network(self, network: str, update: Full | Changes) -> Iterator[ReachEvent]:
        """Yield the events that follow from `update`.

        Each record is read when the consumer asks for the next event, so that 10,000 records at once don't
        block the event loop.
        """
        match update:
            case Full(_, items):
                self.refusals.forget_all(keys.reach.prefix(network))
                for key, value in items.items():
                    yield from self._change(network, key, value)
                self._complete.add(network)
                if self._hosts_known:
                    yield InSync(network)
            case Changes(_, changes):
                for change in changes:
                    yield from self._change(network, change.key, change.value)

    def forget(self, network: str) -> None:
        self.records.forget(network)
        self.refusals.forget_all(keys.reach.prefix(network))
        self._complete.discard(network)

    def _change(self, network: str, key: str, value: bytes | None) -> list[ReachEvent]:
        port, _, host = key.removeprefix(keys.reach.prefix(network)).partition("/")
        endpoint = endpoint_at(key, value, self.refusals)
        # An unreadable record replaces the previous one: treat it as withdrawn.
        if endpoint is None:
            return [*self.records.remove(network, port, host)]
        return [*self.records.put(endpoint)]


def endpoint_at(key: str, value: bytes | None, refusals: Refusals) -> Endpoint | None:
    """Return the record under a key of `reach/`; None if it is removed or refused."""
    endpoint = refusals.decode(Endpoint, key, value)
    if endpoint is not None and keys.reach(endpoint.network, endpoint.port, endpoint.host) != key:
        refusals.refuse(key, "it describes another endpoint or host than its key names")
        return None
    return endpoint
