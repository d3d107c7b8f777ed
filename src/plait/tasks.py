"""Two ways to wait that asyncio lacks: for an event with a timeout, and for tasks that end together."""

import asyncio
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any


async def wait_at_most(event: asyncio.Event, timeout_s: float | None) -> None:
    """Return when `event` is set, or after `timeout_s`; None waits without a limit."""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):  # `wait_for` may swallow a cancellation in Python 3.11.
            await event.wait()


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
