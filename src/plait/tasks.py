"""Ways to wait that asyncio lacks: for an event with a timeout, for tasks that end together, for notices."""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Mapping
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from socket import socket
from time import monotonic
from typing import Any, Protocol, TypeVar


class Closable(Protocol):
    async def close(self) -> None: ...


C = TypeVar("C", bound=Closable)


@asynccontextmanager
async def closed_after(opened: C) -> AsyncIterator[C]:
    """Lend a connection or a store, and close it after the block."""
    try:
        yield opened
    finally:
        await opened.close()


async def wait_at_most(event: asyncio.Event, timeout_s: float | None) -> None:
    """Return when `event` is set, or after `timeout_s`; None waits without a limit."""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):  # `wait_for` may swallow a cancellation in Python 3.11.
            await event.wait()


async def wait_until(event: asyncio.Event, deadline: float | None) -> None:
    """Return when `event` is set, or at `deadline` (`time.monotonic`); None waits without a limit."""
    await wait_at_most(event, None if deadline is None else max(0.0, deadline - monotonic()))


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
