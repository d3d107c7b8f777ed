"""Waiting for an unavailable store, on behalf of an engine that asks only once."""

import asyncio
from collections.abc import Awaitable, Callable
from time import monotonic
from typing import TypeVar

from plait.store.api import StoreUnavailable

PATIENCE_S = 15.0
"""As long as Docker waits for an unavailable plugin."""
_PAUSE_S = 0.5

R = TypeVar("R")


async def wait_for_store(work: Callable[[], Awaitable[R]]) -> R:
    """Return what `work` does, which is tried again while the store is unavailable.

    Raises StoreUnavailable if that takes too long, and all else that `work` raises at once.
    """
    until = monotonic() + PATIENCE_S
    while True:
        try:
            return await work()
        except StoreUnavailable:
            if monotonic() > until:
                raise
            await asyncio.sleep(_PAUSE_S)
