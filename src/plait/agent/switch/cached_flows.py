"""Flush the switch's cached flows after its OpenFlow flows have changed.

Open vSwitch caches the result of its flows for every kind of packet, and checks the cache when flows change.
In the userspace datapath of 3.1 this check may miss a cached flow, which then stays wrong for as long as
packets use it: see docs/design/open-vswitch.md.

    flows changed --a moment--> flush the cache --a pause--> wait for the next change
"""

import asyncio
from collections import deque
from collections.abc import Callable

import structlog

from plait.net.appctl import AppctlError, appctl
from plait.net.stream import Unreachable
from plait.retry import Reconnect

log = structlog.get_logger("plait.flows")

AFTER_S = 0.02
"""Time for the switch to check its cache itself. A flush stops its packets for 2 ms, among them the first
ones that the change was made for."""

PAUSE = 10
"""The pause is so many times as long as the flush, which takes longer with a larger cache. So a busy switch
spends a tenth of its time on flushes at most, and an idle one is soon in step."""
TIMED = 8
"""The shortest of so many flushes counts. During bulk work an answer waits behind bundles and compiles, and
a flush of 1 ms seems to take 100."""


class CachedFlows:
    """`target`: the switch's run directory. `sent`: how many changes it was sent so far.

    `on_flushed` is called when the cache has none older than the last change.
    """

    def __init__(
        self, target: str, sent: Callable[[], int], on_flushed: Callable[[], None] = lambda: None
    ) -> None:
        self._target = target
        self._sent = sent
        self._on_flushed = on_flushed
        # Flush once at the start: an earlier agent may have been killed before it did.
        self._flushed = -1
        self._is_needed = False
        self._wake = asyncio.Event()

    @property
    def are_behind(self) -> bool:
        """Whether some cached flows may be older than the last change."""
        return self._is_needed and self._sent() != self._flushed

    def use(self, *, is_userspace: bool) -> None:
        """Note which datapath the switch has."""
        self._is_needed = is_userspace
        self.confirmed()

    def confirmed(self) -> None:
        """Flush soon if flows have changed, now that the switch has confirmed them."""
        if self.are_behind:
            self._wake.set()

    async def run(self) -> None:
        """Run for ever."""
        clock = asyncio.get_running_loop().time
        reconnect = Reconnect()
        is_logged = False
        took_s: deque[float] = deque(maxlen=TIMED)
        while True:
            await self._wake.wait()
            await asyncio.sleep(AFTER_S)
            self._wake.clear()
            sent, began = self._sent(), clock()
            try:
                await appctl(self._target, "revalidator/purge")
            except (AppctlError, Unreachable) as error:
                if not is_logged:
                    log.warning("cached flows may be behind, trying again", reason=str(error))
                is_logged = True
                self._wake.set()
                await reconnect.pause()
                continue
            took_s.append(clock() - began)
            self._flushed, is_logged = sent, False
            if not self.are_behind:
                self._on_flushed()
            reconnect.connected()
            await asyncio.sleep(PAUSE * min(took_s))
