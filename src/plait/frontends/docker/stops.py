"""Containers that Docker has begun to stop.

An inspection does not show a stop that is under way: only the event `kill` does, after the signal was sent.
So the event drains the container's backends by a task of its own, without an inspection.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from plait.agent.frontend import Site
from plait.frontends.docker.engine import Container, Event
from plait.intent import IntentError
from plait.model.services import Readiness, Service
from plait.store.api import StoreError

Backends = Sequence[tuple[Service, str]]
"""Services, each with the id of a port that is its backend."""


class Stops:
    """Drains a container's backends when it receives its stop signal."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._signals: dict[str, set[int]] = {}
        """The signals that each container has received since its start."""
        self._watched: dict[str, tuple[frozenset[int], Backends]] = {}
        self._to_drain = asyncio.Queue[tuple[Service, str]]()

    def watch(self, id: str, container: Container | None, backends: Backends = ()) -> None:
        """Set the backends to drain when a container stops; None: it does not run."""
        if container is None or not backends:
            self._watched.pop(id, None)
        else:
            self._watched[id] = container.stop_signals, backends

    def hear(self, id: str, event: Event) -> None:
        """Take note of a container's event."""
        if event.action in ("start", "die", "destroy"):
            self._signals.pop(id, None)
        elif event.signal is not None:
            self._signals.setdefault(id, set()).add(event.signal)
            stop_signals, backends = self._watched.get(id, (frozenset(), ()))
            for each in backends if event.signal in stop_signals else ():
                self._to_drain.put_nowait(each)

    def forget(self) -> None:
        """Forget all signals after events were missed: their containers may have started again."""
        self._signals.clear()

    def readiness(self, container: Container) -> Readiness:
        if not container.state.is_healthy:
            return Readiness.UNREADY
        is_stopping = not container.stop_signals.isdisjoint(self._signals.get(container.id, ()))
        return Readiness.STOPPING if is_stopping else Readiness.READY

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            service, port = await self._to_drain.get()
            # The inspection that follows the same event tries again.
            with suppress(IntentError, StoreError):
                await self._site.intent(service.project).declarations.stop(service.id, port)
