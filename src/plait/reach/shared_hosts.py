"""One follower of the live hosts for all parts of an agent, so that the store sends each record once."""

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing

from plait.reach.hosts import HostDown, HostEvent, HostsKnown, HostUp, Living
from plait.store.follow import Available, Unavailable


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
