"""Ways to wait that asyncio lacks: for an event with a timeout, for tasks that end together, for notices."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator, Mapping
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from functools import lru_cache
from socket import socket
from time import monotonic
from typing import Any, Generic, Protocol, TypeVar


class Closable(Protocol):
    async def close(self) -> None: ...


T = TypeVar("T")
C = TypeVar("C", bound=Closable)
_EARLY_S = 1e-6
"""A timer may fire early by the clock's resolution."""


@asynccontextmanager
async def closed_after(opened: C) -> AsyncIterator[C]:
    """Lend a connection or a store, and close it after the block."""
    try:
        yield opened
    finally:
        await opened.close()


async def wait_at_most(event: asyncio.Event, timeout_s: float | None) -> None:
    """Return when `event` is set, or after `timeout_s`; None waits without a limit."""
    if event.is_set():
        return
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):  # `wait_for` may swallow a cancellation in Python 3.11.
            await event.wait()


async def wait_until(event: asyncio.Event, deadline: float | None) -> None:
    """Return when `event` is set, or at `deadline` (`time.monotonic`); None waits without a limit."""
    await wait_at_most(event, None if deadline is None else max(0.0, deadline - monotonic()))


@lru_cache(maxsize=1)
def first_tick(loop: asyncio.AbstractEventLoop) -> float:
    """Return the time from which ticks count. Each process has its own, so that hosts don't probe in step."""
    return loop.time()


def until_tick_s(period_s: float) -> float:
    """Return the time until the next tick of `period_s`, at which periodic tasks share their wake-ups."""
    loop = asyncio.get_running_loop()
    first = first_tick(loop)
    age_s = loop.time() - first
    return ((age_s + _EARLY_S) // period_s + 1) * period_s - age_s


async def next_tick(period_s: float) -> None:
    """Sleep for `until_tick_s`."""
    await asyncio.sleep(until_tick_s(period_s))


async def until_one_ends(*works: Coroutine[Any, Any, None]) -> None:
    """Run all `works`, and cancel the others when one ends. Raises the error of the first that failed."""
    tasks = [asyncio.create_task(work) for work in works]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        outcomes = await asyncio.gather(*tasks, return_exceptions=True)
    for outcome in outcomes:
        if isinstance(outcome, Exception):
            raise outcome


@contextmanager
def notices(readers: Mapping[Callable[[], socket], Callable[[socket], None]]) -> Iterator[None]:
    """Open sockets for the kernel's notices, and call their readers inside the block.

    A socket that can't be opened is left out: a kernel without netfilter, say, refuses the rules, too.
    """
    loop = asyncio.get_running_loop()
    with ExitStack() as stack:
        for subscribe, read in readers.items():
            with suppress(OSError):
                changes = stack.enter_context(subscribe())
                loop.add_reader(changes, read, changes)
                stack.callback(loop.remove_reader, changes)
        yield


class SharedWork(Generic[T]):
    """Work shared by all callers that request it before it begins. Later callers wait for the next run."""

    def __init__(self, work: Callable[[], Awaitable[T]]) -> None:
        self._work = work
        self._turn = asyncio.Lock()
        self._next: asyncio.Task[T] | None = None

    async def after_now(self) -> T:
        """Return the result of a turn that begins from now on. Raises what the work raises."""
        if self._next is None:
            self._next = asyncio.create_task(self._begin())
            # Retrieve the exception here: a cancelled caller would leave it unread, and asyncio would log it.
            self._next.add_done_callback(lambda task: task.cancelled() or task.exception())
        return await asyncio.shield(self._next)

    async def _begin(self) -> T:
        async with self._turn:
            self._next = None
            return await self._work()
