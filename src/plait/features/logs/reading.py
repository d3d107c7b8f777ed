"""The logs of several containers as one series of events. Each container has a channel of its own.

Rule 1: a log that can't be read is one `Failure`, and the others go on.
Rule 2: to follow a container is to follow it until it stops, as `docker logs` does.
Rule 3: to follow a service is also to follow its restarts and its new containers, until the reader leaves.
        A log continues after its latest timestamp, so no line is lost or repeated.
"""

import asyncio
import time
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing, closing, suppress
from dataclasses import dataclass
from functools import partial

import msgspec

from plait.features.forward import callback
from plait.features.forward.relay import DATA, END, HEARTBEAT_S, Broken, Channel, StreamChannel, text_of
from plait.features.logs.decoder import LogDecoder, Texts
from plait.features.logs.events import Check, End, Event, FailedCheck, Failure, Recovery, Start, Text
from plait.features.logs.query import LogQuery, date_ns
from plait.features.logs.records import LARGEST_NUMBER, LogRequest, OpenedLog, request_key
from plait.features.logs.target import Selection, Source, sending_host
from plait.intent.errors import IntentError, NotUp
from plait.model.checks import Invalid
from plait.model.engines.container_records import DOCKER
from plait.runtime.tasks import until_one_ends, wait_at_most
from plait.store.api import Store, StoreDenied, StoreError
from plait.wire.errors import MalformedMessage

MAX_CONTAINERS = 128
"""Containers that one request follows."""
FIRST_RETRY_S, LAST_RETRY_S = 2.0, 60.0
_AT_ONCE = 8
"""Channels that are being opened; without --follow, channels that are open."""
_WAITING_EVENTS = 4
_CLOCKS_DIFFER_S = 60


@dataclass(slots=True)
class ReadLog:
    """A container's log in the audit log."""

    container: str
    host: str
    received_bytes: int = 0
    end: str = "interrupted"


@dataclass(slots=True)
class _Position:
    """The lines of a log that are still wanted."""

    tail: int | None
    since_ns: int

    def continue_at(self, moment_ns: int) -> None:
        self.tail, self.since_ns = None, min(max(self.since_ns, moment_ns), LARGEST_NUMBER)


class Reading:
    """One request of the user `caller`. `logs` grows by each container that it reads."""

    def __init__(self, store: Store, query: LogQuery, selection: Selection, caller: str) -> None:
        """Raises IntentError."""
        if query.follows and len(selection.sources) > MAX_CONTAINERS:
            raise IntentError(
                f"{len(selection.sources)} containers can't be followed, only {MAX_CONTAINERS}",
                "name fewer, or one host by NAME@HOST",
            )
        if query.follows and query.until_ns:
            raise IntentError("--until and --follow exclude each other", "give only one")
        self.logs: list[ReadLog] = []
        self._store = store
        self._query = query
        self._selection = selection
        self._caller = caller
        self._events = asyncio.Queue[Event | Exception](_WAITING_EVENTS)
        self._opening = asyncio.Semaphore(_AT_ONCE)
        self._failures: dict[str, str] = {}
        """The present failure of each log, by its container's id."""

    async def events(self) -> AsyncGenerator[Event | None, None]:
        """Yield the events, and None after a silence. Closing the generator closes all channels."""
        selection = self._selection
        containers = [f"{source.name}@{source.host}" for source in selection.sources]
        yield Start(type="start", is_single=selection.is_single, containers=containers, notes=selection.notes)
        for error in selection.unclear:
            yield Failure(type="failure", detail=str(error))
        task = asyncio.create_task(self._run())
        try:
            event: Event | Exception | None = None
            while event != End(type="end"):
                event = None
                with suppress(TimeoutError):
                    async with asyncio.timeout(HEARTBEAT_S):
                        event = await self._events.get()
                if isinstance(event, Exception):
                    raise event
                yield event
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)

    async def _run(self) -> None:
        try:
            if self._query.follows and (self._selection.has_service or self._query.follows_restarts):
                await self._follow_services()
            else:
                await self._read_each()
        except Exception as error:
            await self._events.put(error)
        else:
            await self._events.put(End(type="end"))

    async def _read_each(self) -> None:
        places = asyncio.Semaphore(MAX_CONTAINERS if self._query.follows else _AT_ONCE)
        async with asyncio.TaskGroup() as tasks:
            for source in self._selection.sources:
                await places.acquire()
                position = _Position(self._query.tail, self._query.since_ns)
                task = tasks.create_task(self._read(source, position, self._noted(source)))
                task.add_done_callback(lambda _: places.release())

    async def _follow_services(self) -> None:
        present: dict[str, Source] = {}
        changes: dict[str, asyncio.Event] = {}
        first, began_at = {source.id for source in self._selection.sources}, time.time()

        async def keep_reading(source: Source, position: _Position) -> None:
            entry, pause_s = self._noted(source), FIRST_RETRY_S
            while source.id in present:
                changes[source.id].clear()
                is_whole = await self._read(present[source.id], position, entry, continues=True)
                await wait_at_most(changes[source.id], None if is_whole else pause_s)
                pause_s = FIRST_RETRY_S if is_whole else min(2 * pause_s, LAST_RETRY_S)
            del changes[source.id]
            await self._report(source.id, None)

        async with asyncio.TaskGroup() as tasks, aclosing(self._selection.changes(self._store)) as updates:
            async for sources in updates:
                before, present = present, {source.id: source for source in sources}
                for id, changed in changes.items():
                    if before.get(id) != present.get(id):
                        changed.set()
                for source in sources:
                    if source.id in changes:
                        continue
                    if len(changes) >= MAX_CONTAINERS:
                        await self._report("", f"only {MAX_CONTAINERS} containers are followed: name fewer")
                        break
                    changes[source.id] = asyncio.Event()
                    # An old container is listed late if its network is adopted, or its host is upgraded.
                    is_new = source.id not in first and source.created_at > began_at - _CLOCKS_DIFFER_S
                    position = _Position(None if is_new else self._query.tail, self._query.since_ns)
                    tasks.create_task(keep_reading(source, position))

    def _noted(self, source: Source) -> ReadLog:
        self.logs.append(ReadLog(source.name, source.host))
        return self.logs[-1]

    async def _read(
        self, source: Source, position: _Position, entry: ReadLog, *, continues: bool = False
    ) -> bool:
        """Pass on a log until it ends, and return whether it was whole. `continues`: advance `position`."""
        entry.end, has_stamps = "interrupted", continues or self._query.has_timestamps
        try:
            channel, ready = await self._open(source, position, has_stamps)
            with closing(channel):
                opened = msgspec.json.decode(ready, type=OpenedLog)
                if not opened.is_refused:
                    await self._report(source.id, None)
                elif source.id not in self._failures:  # A followed log is requested again and again.
                    await self._emit_check(source, opened.failed_check)
                decoder = LogDecoder(
                    is_tty=opened.is_tty, has_stamps=has_stamps, keeps_stamps=self._query.has_timestamps
                )
                is_whole, emit = False, partial(self._emit, source)
                try:
                    if self._query.follows and not opened.is_refused:
                        await until_one_ends(self._emit_check(source, opened.failed_check), _beat(channel))
                    await until_one_ends(_receive(channel, decoder, entry, emit), _beat(channel))
                    is_whole = True
                finally:
                    if (latest_ns := date_ns(decoder.latest)) is not None:
                        position.continue_at(latest_ns + 1)
                    elif is_whole or position.tail == 0:
                        position.continue_at(opened.opened_ns)
        except (NotUp, callback.NoCallback) as error:
            entry.end = str(error)
        except StoreDenied:
            entry.end = (
                "this host may not ask for logs, for example because it is confined: "
                "use 'docker logs' for its own, or PLAIT_SERVER with a token"
            )
        except StoreError:
            # Its text has the store's address, which a project may not see.
            entry.end = f"the store does not take the request to host {source.host!r}: see 'plait status'"
        except (IntentError, Invalid, Broken) as error:
            entry.end = f"the log of {source} is missing or incomplete: {error}"
        except (MalformedMessage, msgspec.DecodeError, UnicodeDecodeError):
            entry.end = f"the log of {source} is malformed: try 'docker logs' on that host"
        else:
            entry.end = "closed"
            if not self._query.follows:
                await self._emit_check(source, opened.failed_check)
            return True
        await self._report(source.id, entry.end)
        return False

    async def _open(
        self, source: Source, position: _Position, has_stamps: bool
    ) -> tuple[StreamChannel, bytes]:
        """Raises IntentError, Invalid, StoreError."""
        if source.engine != DOCKER:
            raise IntentError("Plait reads only Docker's logs", "use 'podman logs' or 'kubectl logs'")
        request = partial(
            LogRequest,
            caller=self._caller,
            container=source.id,
            follows=self._query.follows,
            tail=position.tail,
            since_ns=position.since_ns,
            until_ns=self._query.until_ns,
            has_timestamps=has_stamps,
        )
        async with self._opening:
            host = await sending_host(self._store, source.host)
            return await callback.call(self._store, host, request_key, request)

    async def _emit(self, source: Source, texts: Texts) -> None:
        for stream, text in texts:
            event = Text(type="text", host=source.host, container=source.name, stream=stream, text=text)
            await self._events.put(event)

    async def _report(self, id: str, failure: str | None) -> None:
        """Set or clear a log's failure. Equal failures of several logs begin and end as one."""
        is_new, before = failure not in self._failures.values(), self._failures.pop(id, None)
        if failure:
            self._failures[id] = failure
        has_ended = before not in self._failures.values()
        if failure and is_new:
            await self._events.put(Failure(type="failure", detail=failure))
        if before and has_ended:
            await self._events.put(Recovery(type="recovery", detail=before))

    async def _emit_check(self, source: Source, check: FailedCheck | None) -> None:
        if check is not None:
            await self._events.put(Check(type="check", host=source.host, container=source.name, **check))


async def _receive(
    channel: Channel, decoder: LogDecoder, entry: ReadLog, emit: Callable[[Texts], Awaitable[None]]
) -> None:
    """Pass on the agent's bytes until its END. Raises Broken with its reason; MalformedMessage."""
    try:
        while (message := await channel.receive())[0] != END:
            if message[0] == DATA:
                entry.received_bytes += len(message[1])
                await emit(decoder.receive(message[1]))
            await asyncio.sleep(0)  # Neither call yields to other tasks while bytes wait.
        reason = text_of(message[1])
        with suppress(Broken):
            await channel.send(END)
    except Broken as error:
        reason = f"{error}: see 'plait status'"
    await emit(decoder.finish())
    if reason or decoder.error:
        raise Broken(reason or f"{decoder.error}: try 'docker logs' on that host")


async def _beat(channel: Channel) -> None:
    """Send heartbeats until cancelled. The receiver reports a loss, after the bytes that came before it."""
    with suppress(Broken):
        await channel.beat()
    await asyncio.Event().wait()
