"""The agent returns its free memory to the kernel when a burst of work has ended.

glibc gives each thread an arena, and by itself returns only the end of each, if that is large. So the agent
would stay as large as the sum of all their peaks, which rises for thousands of starts. A trim returns the end
of the first arena only, so all threads share that one. Source: malloc_trim(3), mallopt(3).
"""

import asyncio
import ctypes

from plait.agent.engine import Engine
from plait.agent.part import Part

QUIET_S = 3.0
_M_ARENA_MAX = -8


class FreeMemory(Part):
    """Trims the heap once no endpoint has changed for `QUIET_S`. It never wakes at rest."""

    def __init__(self, engine: Engine) -> None:
        self._has_changed = engine.wakes_on("station")

    async def run(self) -> None:
        """Run for ever."""
        while await self._has_changed.wait():
            while self._has_changed.is_set():
                self._has_changed.clear()
                await asyncio.sleep(QUIET_S)
            await asyncio.to_thread(trim)


def share_one_arena() -> None:
    """Give no later thread an arena of its own. Only glibc has them."""
    if (mallopt := getattr(ctypes.CDLL(None), "mallopt", None)) is not None:
        mallopt(_M_ARENA_MAX, 1)


def trim() -> None:
    """Return the free pages to the kernel. Only glibc has this call."""
    if (malloc_trim := getattr(ctypes.CDLL(None), "malloc_trim", None)) is not None:
        malloc_trim(ctypes.c_size_t(0))
