"""Kills the helper processes that hang, by the rule of `runtime/hangs.py`. Their owners replace the dead.

At rest it costs one request to each helper every `ASKS_EVERY_S`.
"""

import asyncio
import signal
from collections.abc import Awaitable, Callable, Iterable
from contextlib import closing, suppress
from pathlib import Path
from time import gmtime, monotonic, strftime, time
from typing import NamedTuple

import structlog

from plait.model.health.fault_kinds import HELPER_HANGS, HELPER_REPLACED
from plait.model.health.faults import Fault
from plait.net.processes.process_id import ProcessId
from plait.runtime import hangs
from plait.runtime.tasks import next_tick
from plait.runtime.threads import to_its_end

log = structlog.get_logger("plait.watchdog")

ASKS_EVERY_S = 10.0
NOTICE_S = 3600.0
"""How long the status shows a replacement."""


class Helper(NamedTuple):
    """`ask` returns at the helper's answer, and has no timeout. Its OSError is no silence.

    `find` blocks, and needs no answer of the helper.
    """

    name: str
    ask: Callable[[], Awaitable[object]]
    find: Callable[[], ProcessId | None]


class Watchdog:
    """Watches those that `helpers` returns. `report` gets all present faults, after each change."""

    def __init__(self, helpers: Callable[[], Iterable[Helper]], report: Callable[..., None]) -> None:
        self._helpers = helpers
        self._report = report
        self._faults: dict[str, tuple[Fault, float]] = {}
        """By the helper's name, with the time at which each ends."""

    async def run(self) -> None:
        """Run for ever."""
        reported: list[Fault] = []
        while True:
            if reported != (present := [fault for fault, until in self._faults.values() if time() < until]):
                self._report(*(reported := present))
            await next_tick(ASKS_EVERY_S)
            with suppress(OSError):  # The agent may lack descriptors to list them.
                await asyncio.gather(*map(self._check, self._helpers()))

    def note_replaced(self, name: str, at: float) -> None:
        """Report that a helper was killed, in seconds since 1970."""
        self._faults[name] = HELPER_REPLACED(helper=name, at=strftime("%F %R", gmtime(at))), at + NOTICE_S

    async def _check(self, helper: Helper) -> None:
        if (process := await _hung(helper)) is None:
            return
        try:
            process.signal(signal.SIGKILL)
        except OSError as error:
            log.error("helper hangs, and can't be killed", helper=helper.name, reason=str(error))
            fault = HELPER_HANGS(helper=helper.name, reason=error.strerror, pid=process.pid)
            self._faults[helper.name] = fault, time() + ASKS_EVERY_S
        else:
            log.warning("helper hung, and was killed to be replaced", helper=helper.name, pid=process.pid)
            self.note_replaced(helper.name, time())


async def _hung(helper: Helper) -> ProcessId | None:
    """Send one request, and return the process if it hangs."""

    async def ask() -> None:
        with suppress(OSError):
            await helper.ask()

    async def answers() -> bool:
        return bool((await asyncio.wait([asking], timeout=hangs.SAMPLE_EVERY_S))[0])

    asking, silence = asyncio.create_task(ask()), None
    try:
        with suppress(OSError):
            process = None if await answers() else await to_its_end(helper.find)
            while process is not None and not await answers() and (activity := process.activity()):
                now = monotonic()
                silence = hangs.Silence(activity, now) if silence is None else silence.after(activity, now)
                if silence.is_hang:
                    return process
        return None
    finally:
        asking.cancel()


async def ask_at(path: Path, request: bytes) -> None:
    """Send a request to a Unix socket, and return when the answer begins or the peer closes."""
    reader, writer = await asyncio.open_unix_connection(path)
    with closing(writer):
        writer.write(request)
        await reader.read(1)
