"""Runs the invocations of REST requests and of command lines.

Rule 1: an operation has a thread unless it is brief, so a large listing delays no event and no other request.
Rule 2: an operation ends when its caller leaves.
"""

import asyncio
import threading
from collections import Counter
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, suppress
from functools import lru_cache

from plait.api.access.audit import AuditLog
from plait.api.access.tokens import Caller
from plait.api.problems import TooMany, TooSlow
from plait.api.protocol import HEARTBEAT_S, Exit, Output
from plait.api.running.job import Invocation, Job, Outcome
from plait.api.running.stores import CrossThreadStore
from plait.intent.ports.ports import Ports
from plait.operations.operation import Context, is_endless
from plait.store.api import Store

MAX_COMMANDS = 256
MAX_COMMANDS_OF_CALLER = 32
"""Operations that run at one time."""
MAX_BACKLOG_BYTES = 32 << 20
"""Output of a stream that its caller has not taken yet."""
INTERRUPTED = 130
_FIRST_HEARTBEAT_S = 0.5
_REMEMBERED_CALLERS = 64

Frame = Output | Outcome | None
Frames = AsyncGenerator[Frame, None]
"""An operation's output, then its outcome. None marks a silence: time for a sign of life."""


class Runner:
    """`server`: the settings of `plait api` itself."""

    def __init__(self, server: Context, store: Store, audit: AuditLog) -> None:
        self._server = server
        self._store = store
        self._audit = audit
        self._running: dict[asyncio.Event, str] = {}
        """The caller of each running operation, by an event that is set at its end."""
        # Callers share no records, because each has its own view of the store. Threads share none either.
        self._ports = lru_cache(_REMEMBERED_CALLERS)(lambda project, caller: Ports(store, project))

    async def run(self, invocation: Invocation) -> Frames:
        """Run an operation; closing the generator cancels it. Raises TooMany."""
        self._refuse_crowd(invocation.caller)
        self._running[ended := asyncio.Event()] = invocation.caller.name

        def end() -> None:
            del self._running[ended]
            ended.set()

        if not invocation.is_brief:
            async with aclosing(self._in_thread(invocation, end)) as frames:
                async for frame in frames:
                    yield frame
            return
        outputs: list[Output] = []
        try:
            job = Job(invocation, self._server, self._store, self._audit, outputs.append, self._ports)
            outcome = await job.run()
        finally:
            end()
        for output in outputs:
            yield output
        yield outcome

    async def finish(self) -> None:
        """Wait for the operations that still take back their work."""
        for ended in list(self._running):
            await ended.wait()

    async def _in_thread(self, invocation: Invocation, end: Callable[[], None]) -> Frames:
        """Run an operation in its own thread and event loop, and call `end` in this loop afterwards."""
        loop, frames = asyncio.get_running_loop(), asyncio.Queue[Output | Outcome]()
        sent_bytes = taken_bytes = 0

        def emit(output: Output) -> None:
            nonlocal sent_bytes
            if is_endless(invocation.values) and sent_bytes - taken_bytes > MAX_BACKLOG_BYTES:
                raise TooSlow("the client reads more slowly than the command prints", "ask for less")
            sent_bytes += len(output.data)
            loop.call_soon_threadsafe(frames.put_nowait, output)

        def work() -> None:
            outcome = Outcome(Exit(INTERRUPTED))
            try:
                with runner, suppress(asyncio.CancelledError):
                    outcome = task.get_loop().run_until_complete(task)
            finally:
                loop.call_soon_threadsafe(end)
                loop.call_soon_threadsafe(frames.put_nowait, outcome)

        try:
            runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)
            job = Job(invocation, self._server, CrossThreadStore(self._store), self._audit, emit)
            task = runner.get_loop().create_task(job.run())
            threading.Thread(target=work, daemon=True).start()
        except BaseException:
            end()
            raise
        try:
            frame, patience_s = None, _FIRST_HEARTBEAT_S
            while not isinstance(frame, Outcome):
                frame = None
                with suppress(TimeoutError):
                    async with asyncio.timeout(patience_s):
                        frame = await frames.get()
                taken_bytes += len(frame.data) if isinstance(frame, Output) else 0
                patience_s = HEARTBEAT_S
                yield frame
        finally:
            # As after Ctrl-C, the operation rolls back its unfinished work.
            with suppress(RuntimeError):  # Its loop has ended.
                task.get_loop().call_soon_threadsafe(task.cancel)

    def _refuse_crowd(self, caller: Caller) -> None:
        if Counter(self._running.values())[caller.name] >= MAX_COMMANDS_OF_CALLER:
            raise TooMany(
                f"{caller.name!r} has {MAX_COMMANDS_OF_CALLER} commands running", "wait for some, or end them"
            )
        if len(self._running) >= MAX_COMMANDS:
            raise TooMany(f"the server has {MAX_COMMANDS} commands running", "try again")
