"""Flush the switch's cached flows after its OpenFlow flows have changed.

Open vSwitch caches the result of its flows for every kind of packet, and checks the cache when flows change.
In the userspace datapath of 3.1 this check may miss a cached flow, which then stays wrong for as long as
packets use it: see docs/design/open-vswitch.md.

    flows changed --a moment--> flush the cache --a pause--> wait for the next change
"""

import asyncio
from collections import deque
from collections.abc import Iterable

import structlog

from plait.agent.part import Part, Turn
from plait.agent.switch.link import SwitchLink
from plait.net.appctl import AppctlError, appctl
from plait.net.stream import Unreachable
from plait.net.vswitch import Underlay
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


class CachedFlows(Part):
    """`target`: the switch's run directory. `parts` are notified when the cache is not stale any more."""

    turn = Turn.DATAPATH

    def __init__(self, target: str, switch: SwitchLink, parts: Iterable[Part] = ()) -> None:
        self._target = target
        self._switch = switch
        self._parts = parts
        self._wake = asyncio.Event()

    def use_datapath(self, underlay: Underlay, *, is_userspace: bool) -> None:
        self._switch.needs_flushes = is_userspace
        self.confirmed()

    def confirmed(self) -> None:
        """Flush soon if flows have changed, now that the switch has confirmed them."""
        if self._switch.is_cache_stale:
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
            sent, began = self._switch.sent, clock()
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
            self._switch.flushed, is_logged = sent, False
            if not self._switch.is_cache_stale:
                for part in self._parts:
                    part.cache_flushed()
            reconnect.connected()
            await asyncio.sleep(PAUSE * min(took_s))
