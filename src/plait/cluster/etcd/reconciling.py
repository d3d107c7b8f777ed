"""A manager's reconciliation loop: watch prefixes, and reconcile the changed keys until that succeeds."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import aclosing

import structlog

from plait.runtime.retry import Retry
from plait.store.api import Store, StoreError
from plait.store.follow import Changes, Full, follow

log = structlog.get_logger("plait.manager")


async def keep_reconciled(
    store: Store, prefixes: Iterable[str], reconcile: Callable[[set[str]], Awaitable[None]], *, what: str
) -> None:
    """Call `reconcile` with all keys below `prefixes`, then with those that change, until cancelled.

    After a StoreError it gets the same keys again, together with those that changed meanwhile.
    """
    dirty: set[str] = set()
    wake = asyncio.Event()

    async def collect(prefix: str) -> None:
        async with aclosing(follow(store, prefix)) as followed:
            async for event in followed:
                if isinstance(event, Full | Changes):
                    dirty.update(event.items)
                wake.set()

    async with asyncio.TaskGroup() as tasks:
        for prefix in prefixes:
            tasks.create_task(collect(prefix), name=f"{what}: {prefix}")
        while await wake.wait():
            async for retry in Retry():
                wake.clear()
                taken = set(dirty)
                dirty.clear()
                try:
                    await reconcile(taken)
                    break
                except StoreError as error:
                    log.log(retry.level, f"{what} can't be written, trying again", reason=str(error))
                    dirty.update(taken)
