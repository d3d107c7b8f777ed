"""The resources `topology`, `events` and `problems` for any number of clients, from one watch of the store.

A client reads the topology and follows the events after its revision. Neither request reaches the store.
The watch begins with the first client and ends some time after the last, so other requests don't pay for it.
"""

import asyncio
import re
from collections import deque
from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing, suppress
from time import monotonic, process_time

import msgspec
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse

from plait.diagnose.live.model import AnySummary, Event, LiveCluster, visible_events
from plait.diagnose.live.summaries import visible
from plait.diagnose.problems import AcceptedRow, ProblemRow, accepted_row, row_of
from plait.diagnose.status import Overview, overview, settled_overview
from plait.model.checks import Invalid
from plait.model.entities import Problem
from plait.model.health import fault_kinds
from plait.model.messages import Message
from plait.store import keys
from plait.store.api import Store, StoreError, StoreUnavailable
from plait.store.follow import Available, Changes, Followed, Full, Unavailable, follow
from plait.store.followed_reads import FollowedReads

MAX_AGE_S = 5.0
"""The store's own problems change no revision."""
REST_PER_CPU_S = 4
"""A large store that changes all the time is not read all the time."""

MAX_EVENTS = 10_000
HEARTBEAT_S = 15.0
"""Proxies close silent connections, and a client can't distinguish one from an unreachable server."""
IDLE_S = 600.0
"""The watch goes on for this long without a client, so that one can resume its stream."""

_HEADERS = {"Cache-Control": "no-store", "X-Accel-Buffering": "no"}


class StoreState(msgspec.Struct, frozen=True):
    """Event `store`: whether the server reaches the store. It is repeated as a sign of life."""

    available: bool
    reason: str | None


class Topology(msgspec.Struct, frozen=True):
    """All objects at one revision; while the store is unavailable, at the last one that the server saw."""

    revision: int
    store: StoreState
    rows: list[AnySummary]


class ChangeEvents(msgspec.Struct, frozen=True):
    """Event `changes`: the events of one or more whole commits."""

    revision: int
    events: list[Event]


class ResetEvent(msgspec.Struct, frozen=True):
    """Event `reset`: events up to `revision` are lost. Read the topology again; the stream goes on."""

    revision: int


_NAMES = {StoreState: b"store", ChangeEvents: b"changes", ResetEvent: b"reset"}


def frame(message: StoreState | ChangeEvents | ResetEvent, revision: int) -> bytes:
    """Return a server-sent event (HTML standard, 9.2.5). JSON escapes line breaks, so data is one line."""
    return b"event: %s\nid: %d\ndata: %s\n\n" % (
        _NAMES[type(message)],
        revision,
        msgspec.json.encode(message),
    )


class EventBatch:
    """The events between the revisions `before` and `revision`."""

    def __init__(self, before: int, revision: int, events: Sequence[Event]) -> None:
        self.before = before
        self.revision = revision
        self.events = events
        self._frames: dict[str | None, bytes] = {}

    def frame(self, project: str | None) -> bytes:
        """Return the part that a project may see, encoded once for all its clients; b"" if it is empty."""
        if project not in self._frames:
            seen = visible_events(self.events, project)
            if not seen:
                return b""
            self._frames[project] = frame(ChangeEvents(self.revision, seen), self.revision)
        return self._frames[project]


class EventHistory:
    """At most `max_events` events up to `revision`, kept once for all clients.

    Batches have consecutive positions; the next gets `end`. A client has only a position, so a slow one costs
    nothing.
    """

    def __init__(self, revision: int, max_events: int) -> None:
        self.revision = revision
        self.end = 0
        self._max_events = max_events
        self._batches: deque[EventBatch] = deque()
        self._events = 0
        self._oldest_revision = revision

    def append(self, revision: int, events: Sequence[Event]) -> None:
        """Go on to a revision. One that is not later comes from a restored store, and voids all positions."""
        before, self.revision = self.revision, revision
        if revision <= before:
            # The store will use the revisions up to `before` again, for other commits.
            self._oldest_revision = max(self._oldest_revision, before + 1)
            self._batches.clear()
            self._events = 0
            self.end += 1
        elif events:
            self._batches.append(EventBatch(before, revision, events))
            self._events += len(events)
            self.end += 1
        while self._events > self._max_events:
            dropped = self._batches.popleft()
            self._events -= len(dropped.events)
            self._oldest_revision = max(self._oldest_revision, dropped.revision)

    def position_after(self, revision: int) -> int | None:
        """Return the position at which a client that knows a revision goes on; None if it can't."""
        if not self._oldest_revision <= revision <= self.revision:
            return None
        missed = [batch for batch in self._batches if batch.revision > revision]
        # A revision inside a batch comes from another server, which received the commits in other portions.
        return None if missed and missed[0].before < revision else self.end - len(missed)

    def at(self, position: int) -> EventBatch | None:
        """Return the batch at a position before `end`; None if it was dropped."""
        behind = self.end - position
        return self._batches[-behind] if behind <= len(self._batches) else None


class Verdict(msgspec.Struct, frozen=True):
    """The problems of `plait status`. A project sees its own, and that a host is not well."""

    well: bool
    problems: list[ProblemRow]
    accepted: list[AcceptedRow]


class SharedVerdict:
    """One verdict for all clients, which ask after every change. It is read again if it may have changed."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self.records = FollowedReads(store)
        self._alone = asyncio.Lock()
        self._last: Overview | None = None
        self._revision = 0
        self._read_at = self._rest_s = 0.0

    async def at(self, revision: int, project: str | None) -> Verdict:
        """Return the verdict as a project may see it; None sees everything. Raises Invalid, StoreError."""
        async with self._alone:
            lasts_s = max(self._rest_s, MAX_AGE_S if revision <= self._revision else 0)
            if self._last is None or monotonic() - self._read_at >= lasts_s:
                began_s = process_time()
                self._last, self._revision = await settled_overview(self._store, self._read), revision
                took_s = process_time() - began_s
                self._read_at, self._rest_s = monotonic(), REST_PER_CPU_S * took_s if took_s > 0.2 else 0
            problems, accepted = self._last.verdict, self._last.accepted
        seen = (
            problems
            if project is None
            else dict.fromkeys(filter(None, (_visible(each, project) for each in problems)))
        )
        rows = [accepted_row(problem, by) for problem, by in accepted if project in (None, problem.project)]
        return Verdict(not seen, [row_of(each) for each in seen], rows)

    async def _read(self, _: Store) -> Overview:
        await self.records.refresh()
        return await overview(self.records)


def _visible(problem: Problem, project: str) -> Problem | None:
    """The texts of the cluster's problems have addresses and paths, which a project may not see."""
    if problem.project is not None:
        return problem if problem.project == project else None
    if problem.kind not in ("host", "path"):
        return None
    return fault_kinds.HIDDEN().of(problem.kind, problem.name, peer=problem.peer)


class LiveTopology:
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
                try:
                    await self._follow()
                finally:
                    await self._verdict.records.forget()
        finally:
            self._has_ended = True
            self._outage = Message("the server is stopping", "try again")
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
            raise StoreUnavailable("the store can't be read", "contact the cluster's operator") from None
        return Response(msgspec.json.encode(verdict), media_type="application/json", headers=_HEADERS)

    async def events(self, request: Request, project: str | None) -> Response:
        """Answer with the events after the revision in `Last-Event-ID` or `?after=`, or else from now on.

        Raises Invalid for a malformed revision, and StoreUnavailable if the store has never answered.
        """
        after = request.headers.get("last-event-id") or request.query_params.get("after")
        if after is not None and not re.fullmatch(r"[0-9]{1,19}", after):
            raise Invalid(f"revision {after[:40]!r} is not a number", "use one from the topology or an event")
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
        self._model = LiveCluster(0, {})
        self._history = EventHistory(0, self._max_events)
        self._is_loaded = False
        self._outage = None

    def _take(self, update: Followed) -> None:
        match update:
            case Full(revision, items):
                self._model = LiveCluster(revision, items)
                self._history = EventHistory(revision, self._max_events)
                self._is_loaded = True
            case Changes(revision, changes):
                self._history.append(revision, self._model.apply(revision, changes))
            case Unavailable():
                self._outage = update.message
            case Available():
                self._outage = None

    def _wake_clients(self) -> None:
        self._news.set()
        self._news = asyncio.Event()

    async def _loaded(self, project: str | None) -> None:
        self._want()
        while not self._is_loaded:
            if self._outage is not None:
                raise StoreUnavailable(_reason_for(project, self._outage))
            await self._news.wait()
            self._want()

    def _store_state(self, project: str | None) -> StoreState:
        if self._outage is None:
            return StoreState(True, None)
        return StoreState(False, str(_reason_for(project, self._outage)))

    async def _stream(
        self, history: EventHistory, position: int | None, project: str | None
    ) -> AsyncIterator[bytes]:
        clock = asyncio.get_running_loop().time
        reported, heartbeat_at = None, 0.0
        # A client that reads nothing for `IDLE_S` outlasts its history. It connects again, and is reset.
        while history is self._history and not self._has_ended:
            self._want()
            if position != history.end:
                if position is None or (batch := history.at(position)) is None:
                    position = history.end
                    yield frame(ResetEvent(history.revision), history.revision)
                else:
                    position += 1
                    if encoded := batch.frame(project):
                        yield encoded
            elif reported != self._store_state(project) or clock() >= heartbeat_at:
                reported, heartbeat_at = self._store_state(project), clock() + HEARTBEAT_S
                yield frame(reported, history.revision)
            else:
                with suppress(TimeoutError):
                    async with asyncio.timeout_at(heartbeat_at):
                        await self._news.wait()


def _reason_for(project: str | None, outage: str) -> str:
    """The reason of an outage has the store's address, which a project may not see."""
    return (
        outage if project is None else Message("the store does not answer", "contact the cluster's operator")
    )
