"""Work in a thread, always awaited to its end."""

import asyncio
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")


async def to_its_end(work: Callable[[], T]) -> T:
    """Return the result of `work`, which runs in a thread.

    A thread can't be cancelled. With `asyncio.to_thread` a cancelled caller, such as one that ran out of
    time, continues beside the thread. If it then undoes or repeats the work, it finds it half done.
    """
    working = asyncio.ensure_future(asyncio.to_thread(work))
    try:
        return await asyncio.shield(working)
    except asyncio.CancelledError:
        await asyncio.wait([working])
        raise
