"""Set the sockets by which the userspace datapath reads devices; see docs/design/open-vswitch.md.

    flows confirmed: there may be new devices --a moment later--> their sockets are set

This affects only the switch's throughput, and the frame rate limits of ports without the fast path.
"""

import asyncio
from collections.abc import Callable
from pathlib import Path

import structlog

from plait.agent.part import Part, Turn
from plait.net.appctl import control_socket
from plait.net.packet_sockets import Filters, tune
from plait.net.stream import Unreachable
from plait.net.vswitch import Underlay

log = structlog.get_logger("plait.switch")

DELAY_S = 0.5
"""The delay lets new ports come up first. It is also the shortest interval; a socket takes 3 us."""

_SWITCH_ENDED = (Unreachable, ConnectionError, FileNotFoundError, ProcessLookupError)
"""Errors that a switch causes while it ends, or after it has ended."""


class SwitchSockets(Part):
    """`rundir`: the switch's run directory. Each of `filters` returns those of some sockets.

    `on_problem` is called when `problem` has changed: the reason why the sockets can't be set.
    """

    turn = Turn.DATAPATH

    def __init__(self, rundir: Path, on_problem: Callable[[], None] = lambda: None) -> None:
        self.problem = ""
        self.filters: list[Callable[[], Filters]] = []
        self._rundir = rundir
        self._is_needed = False
        self._on_problem = on_problem
        self._wake = asyncio.Event()

    def use_datapath(self, underlay: Underlay, *, is_userspace: bool) -> None:
        self._is_needed = is_userspace
        self.check()

    def confirmed(self) -> None:
        self.check()

    def check(self) -> None:
        """Set the sockets soon, because the switch may have opened devices."""
        if self._is_needed:
            self._wake.set()

    async def run(self) -> None:
        """Run for ever."""
        known: frozenset[str] = frozenset()
        filters: Filters = {}
        while True:
            await self._wake.wait()
            await asyncio.sleep(DELAY_S)
            self._wake.clear()
            wanted = {device: program for each in self.filters for device, program in each().items()}
            if wanted != filters:
                known, filters = frozenset(), wanted
            try:
                known = await asyncio.to_thread(tune, control_socket(self._rundir), known, filters)
                problem = ""
            except _SWITCH_ENDED:
                continue  # The switch restarts: `check` is called when it is back.
            except OSError as error:
                if not self.problem:
                    log.warning(
                        "the switch's packet sockets keep the room that net.core.rmem_default gives",
                        reason=str(error),
                    )
                problem = str(error)
            if problem != self.problem:
                self.problem = problem
                self._on_problem()
