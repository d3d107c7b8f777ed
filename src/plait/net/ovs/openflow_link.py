"""The session's shell: moves bytes and time into it, and bytes and events out, on an asyncio transport.

It has no task of its own: bytes are taken as they come, time by the loop's timer.
"""

import asyncio
from collections import deque
from collections.abc import Sequence
from typing import Any, Final

import msgspec

from plait.wire.openflow.batch import BatchDone, ModError
from plait.wire.openflow.messages import Features
from plait.wire.openflow.mods import Mod
from plait.wire.openflow.packets import PacketIn
from plait.wire.openflow.session import Lost, Post, Ready, Refusal, Request, Session, SwitchEvent, SwitchReply

CLOSE_TIMEOUT_S: Final = 1.0
"""The time that a switch has to take the last messages before the connection is cut."""

EVENTS_MAX: Final = 10_000
"""How many events wait for a slow reader before further ones are dropped, and counted."""

PACKETS_MAX: Final = 1000
"""How many packets wait beside them; further ones are lost, as on a wire, and nothing has to be compared."""


class SwitchUnavailable(Exception):
    """There is no connection to the switch at `target`, or there is none any more; `reason` is the cause."""

    def __init__(self, target: str, reason: str) -> None:
        super().__init__(f"no switch at {target}: {reason}")


class SwitchRefused(Exception):
    """The switch refused a request. `error` is its name for the reason."""

    def __init__(self, target: str, error: str) -> None:
        super().__init__(f"the switch at {target} refused a request: {error}")
        self.error = error


class EventsLost(msgspec.Struct, frozen=True):
    """`count` events were dropped because the reader was too slow, so everything must be compared again."""

    count: int


class Link(asyncio.Protocol):
    """One connection. `ready` is done when the switch has sent its features."""

    def __init__(self, target: str, probe_s: float) -> None:
        self._target = target
        self._loop = asyncio.get_running_loop()
        self._session = Session(self._loop.time(), probe_s=probe_s)
        self._transport: asyncio.Transport | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._waiting: dict[int, asyncio.Future[Any]] = {}
        self._queue: deque[SwitchEvent | EventsLost] = deque()
        self._n_dropped = 0
        self._n_packets = 0
        self._reader: asyncio.Future[None] | None = None
        self._lost_reason: str | None = None
        self._is_writable = asyncio.Event()
        self._is_writable.set()
        self._is_closed = asyncio.Event()
        self.ready: asyncio.Future[Features] = self._loop.create_future()

    # asyncio calls these

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        self._settle()

    def data_received(self, data: bytes) -> None:
        self._session.receive(data, self._loop.time())
        self._settle()

    def connection_lost(self, exc: Exception | None) -> None:
        self._session.lose(str(exc) if exc else "the switch closed the connection")
        self._settle()
        self._is_closed.set()

    def pause_writing(self) -> None:
        self._is_writable.clear()

    def resume_writing(self) -> None:
        self._is_writable.set()

    # the connection calls these

    async def ask(self, request: Request) -> Any:
        await self._until_writable()
        return await self._outcome(self._session.request(request))

    async def run(self, mods: Sequence[Mod], *, is_bundle: bool) -> list[ModError]:
        await self._until_writable()
        handle = self._session.commit(mods) if is_bundle else self._session.apply(mods)
        return list(await self._outcome(handle))

    async def post(self, message: Post) -> None:
        await self._until_writable()
        self._session.post(message)
        self._settle()

    async def watch(self) -> None:
        await self._until_writable()
        await self._outcome(self._session.watch())

    async def next_event(self) -> SwitchEvent | EventsLost | None:
        while True:
            if self._queue:
                event = self._queue.popleft()
                self._n_packets -= isinstance(event, PacketIn)
                return event
            if self._n_dropped:
                count, self._n_dropped = self._n_dropped, 0
                return EventsLost(count)
            if self._lost_reason is not None:
                return None
            if self._reader is not None:
                raise RuntimeError(f"the events of {self._target} have a reader already: share its result")
            self._reader = self._loop.create_future()
            try:
                await self._reader
            finally:
                self._reader = None

    async def wait_closed(self) -> None:
        await self._is_closed.wait()

    def abort(self, reason: str) -> None:
        self._session.lose(reason)
        self._settle()

    async def close(self) -> None:
        self.abort("it was closed here")
        try:
            async with asyncio.timeout(CLOSE_TIMEOUT_S):
                await self._is_closed.wait()
        except TimeoutError:
            if self._transport is not None:
                self._transport.abort()

    async def _until_writable(self) -> None:
        await self._is_writable.wait()
        if self._lost_reason is not None:
            raise SwitchUnavailable(self._target, self._lost_reason)

    async def _outcome(self, handle: int) -> Any:
        future = self._waiting[handle] = self._loop.create_future()
        try:
            self._settle()
            return await future
        finally:
            self._waiting.pop(handle, None)

    def _settle(self) -> None:
        """Carry out the session's pending outputs after any event."""
        output = self._session.take_output()
        if output and self._transport is not None and not self._transport.is_closing():
            self._transport.write(output)
        for event in self._session.events():
            match event:
                case SwitchReply(xid, value):
                    self._resolve(xid, value)
                case BatchDone(handle, errors):
                    self._resolve(handle, errors)
                case Refusal(xid, error):
                    self._refuse(xid, error.text)
                case Ready(features):
                    if not self.ready.done():
                        self.ready.set_result(features)
                case Lost(reason):
                    self._lose(reason)
                case _:
                    self._enqueue(event)
        self._set_timer()

    def _resolve(self, handle: int, value: object) -> None:
        future = self._waiting.get(handle)
        if future is not None and not future.done():
            future.set_result(value)

    def _refuse(self, handle: int, error: str) -> None:
        future = self._waiting.get(handle)
        if future is not None and not future.done():
            future.set_exception(SwitchRefused(self._target, error))

    def _lose(self, reason: str) -> None:
        self._lost_reason = reason
        for future in (self.ready, *self._waiting.values()):
            if not future.done():
                future.set_exception(SwitchUnavailable(self._target, reason))
        if not self.ready.cancelled():
            # Reading the exception keeps asyncio from logging it when no caller waits for `ready`.
            self.ready.exception()
        self._is_writable.set()
        self._wake_reader()
        if self._transport is not None:
            # The transport still sends its buffer, if the switch takes it.
            self._transport.close()

    def _enqueue(self, event: SwitchEvent) -> None:
        if isinstance(event, PacketIn):
            if self._n_packets >= PACKETS_MAX:
                return
            self._n_packets += 1
        elif len(self._queue) - self._n_packets >= EVENTS_MAX:
            self._n_dropped += 1
            return
        self._queue.append(event)
        self._wake_reader()

    def _wake_reader(self) -> None:
        if self._reader is not None and not self._reader.done():
            self._reader.set_result(None)

    def _set_timer(self) -> None:
        deadline = self._session.next_deadline()
        if deadline is None:
            if self._timer is not None:
                self._timer.cancel()
                self._timer = None
        elif self._timer is None:
            self._timer = self._loop.call_at(deadline, self._tick)

    def _tick(self) -> None:
        # Every message moves the deadline, but the timer is reset only when it fires.
        self._timer = None
        self._session.tick(self._loop.time())
        self._settle()
