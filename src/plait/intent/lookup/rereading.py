"""Reading something again after every change of the store."""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing, suppress
from typing import TypeVar

from plait.store import keys
from plait.store.api import Compacted, Store

R = TypeVar("R")


async def reread(store: Store, read: Callable[[], Awaitable[R]]) -> AsyncGenerator[R, None]:
    """Yield the result of `read`, now and after changes; never ends by itself.

    Changes during a read are seen by the next one, which comes after a rest as long as the read took: a large
    store that changes all the time is not read all the time.
    """
    clock = asyncio.get_running_loop().time
    while True:
        began = clock()
        revision = (await store.get([keys.ROOT])).revision
        seen = await read()
        took_s = clock() - began
        yield seen
        with suppress(Compacted):
            async with aclosing(store.watch(keys.ROOT, revision)) as batches:
                await anext(batches, None)
        await asyncio.sleep(took_s)
