"""The watch of the store, and the resources `topology`, `events` and `problems` that follow it.

A client reads the topology and follows the events after its revision. Neither request reaches the store.
The watch begins with the first client and ends some time after the last, so other requests don't pay for it.
"""

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import aclosing, suppress
from time import monotonic

import msgspec
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse

from plait.api.live.history import History
from plait.api.live.messages import Reset, StoreState, Topology, frame
from plait.api.live.verdict import SharedVerdict
from plait.diagnose.live.model import Model
from plait.diagnose.live.summaries import visible
from plait.model.checks import Invalid
from plait.store import keys
from plait.store.api import Store, StoreError, StoreUnavailable
from plait.store.follow import Available, Changes, Followed, Full, Unavailable, follow

MAX_EVENTS = 10_000
HEARTBEAT_S = 15.0
"""Proxies close silent connections, and a client can't distinguish one from an unreachable server."""
IDLE_S = 600.0
"""The watch goes on for this long without a client, so that one can resume its stream."""

_HEADERS = {"Cache-Control": "no-store", "X-Accel-Buffering": "no"}


class Live:
    """The cluster in memory. Handlers answer while `run` runs; their `project` None means all projects."""

    def __init__(self, store: Store, *, max_events: int = MAX_EVENTS) -> None:
        self._store = store
        self._max_events = max_events
        self._has_ended = False
        self._outage: str | None = None
        self._news = asyncio.Event()
        self._wanted = asyncio.Event()
        self._wanted_at = 0.0
        self._verdict = SharedVerdict(store)
        self._unload()

    async def run(self) -> None:
        """Follow the store for clients until this task is cancelled; then all streams end."""
        try:
            while not self._has_ended:
                await self._wanted.wait()
                await self._follow()
        finally:
            self._has_ended = True
            self._outage = "the server is stopping: try again"
            self._wake_clients()

    async def topology(self, request: Request, project: str | None) -> Response:
        """Answer with a `Topology`. Raises StoreUnavailable if the store has never answered."""
        await self._loaded(project)
        rows = [seen for row in self._model.rows.values() if (seen := visible(row, project))]
        body = msgspec.json.encode(Topology(self._model.revision, self._store_state(project), rows))
        return Response(body, media_type="application/json", headers=_HEADERS)

    async def problems(self, project: str | None) -> Response:
        """Answer with a `Verdict`. Raises StoreUnavailable while the store is unavailable."""
        await self._loaded(project)
        try:
            if self._outage is not None:
                raise StoreUnavailable(self._outage)
            verdict = await self._verdict.at(self._model.revision, project)
        except (StoreError, Invalid):
            if project is None:
                raise
            raise StoreUnavailable("the store can't be read: contact the cluster's operator") from None
        return Response(msgspec.json.encode(verdict), media_type="application/json", headers=_HEADERS)

    async def events(self, request: Request, project: str | None) -> Response:
        """Answer with the events after the revision in `Last-Event-ID` or `?after=`, or else from now on.

        Raises Invalid for a malformed revision, and StoreUnavailable if the store has never answered.
        """
        after = request.headers.get("last-event-id") or request.query_params.get("after")
        if after is not None and not re.fullmatch(r"[0-9]{1,19}", after):
            raise Invalid(f"revision {after[:40]!r} is not a number: use one from the topology or an event")
        await self._loaded(project)
        position = self._history.end if after is None else self._history.position_after(int(after))
        stream = self._stream(self._history, position, project)
        return StreamingResponse(stream, media_type="text/event-stream", headers=_HEADERS)

    async def _follow(self) -> None:
        """Follow the store until no client is left, or the store is closed."""
        async with aclosing(follow(self._store, keys.ROOT)) as updates:
            async for update in updates:
                if monotonic() - self._wanted_at > IDLE_S:
                    self._wanted.clear()
                    self._unload()
                    self._wake_clients()
                    return
                before = (self._is_loaded, self._outage, self._history.end)
                self._take(update)
                if before != (self._is_loaded, self._outage, self._history.end):
                    self._wake_clients()
        self._has_ended = True

    def _want(self) -> None:
        self._wanted_at = monotonic()
        self._wanted.set()

    def _unload(self) -> None:
        self._model = Model(0, {})
        self._history = History(0, self._max_events)
        self._is_loaded = False
        self._outage = None

    def _take(self, update: Followed) -> None:
        match update:
            case Full(revision, items):
                self._model = Model(revision, items)
                self._history = History(revision, self._max_events)
                self._is_loaded = True
            case Changes(revision, changes):
                self._history.append(revision, self._model.apply(revision, changes))
            case Unavailable(reason):
                self._outage = reason
            case Available():
                self._outage = None

    def _wake_clients(self) -> None:
        self._news.set()
        self._news = asyncio.Event()

    async def _loaded(self, project: str | None) -> None:
        self._want()
        while not self._is_loaded:
            if self._outage is not None:
                raise StoreUnavailable(self._store_state(project).reason)
            await self._news.wait()
            self._want()

    def _store_state(self, project: str | None) -> StoreState:
        """The reason of an outage has the store's address, which a project may not see."""
        if self._outage is None:
            return StoreState(True, None)
        plain = "the store does not answer: contact the cluster's operator"
        return StoreState(False, self._outage if project is None else plain)

    async def _stream(
        self, history: History, position: int | None, project: str | None
    ) -> AsyncIterator[bytes]:
        clock = asyncio.get_running_loop().time
        reported, heartbeat_at = None, 0.0
        # A client that reads nothing for `IDLE_S` outlasts its history. It connects again, and is reset.
        while history is self._history and not self._has_ended:
            self._want()
            if position != history.end:
                if position is None or (step := history.at(position)) is None:
                    position = history.end
                    yield frame(Reset(history.revision), history.revision)
                else:
                    position += 1
                    if encoded := step.frame(project):
                        yield encoded
            elif reported != self._store_state(project) or clock() >= heartbeat_at:
                reported, heartbeat_at = self._store_state(project), clock() + HEARTBEAT_S
                yield frame(reported, history.revision)
            else:
                with suppress(TimeoutError):
                    async with asyncio.timeout_at(heartbeat_at):
                        await self._news.wait()
