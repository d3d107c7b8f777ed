"""Runs a driver's parts, and contains their exceptions.

Rule 1: a part that fails runs again after a pause, while the others go on. The host has a fault.
Rule 2: the part may have dropped the work that it had begun, so the driver restarts `RESTART_AFTER_S` later,
and the fault lasts until then. A part that only observes has no such work.
Rule 3: the exception of a vital part ends the driver at once. Its dropped work could be a removed rule, and
what closes never waits.
Rule 4: a callback runs in another part's task, but its exception counts as that of its own part. The
callbacks of the fast path are vital, because they end what a removed rule has admitted.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable

import structlog

from plait.agent.faults import Faults
from plait.agent.log import without_passwords
from plait.agent.part import CachePart, Part, Turn
from plait.model.health import fault_kinds
from plait.runtime.retry import Retry

log = structlog.get_logger("plait.agent")

FIRST_PAUSE_S = 1.0
LAST_PAUSE_S = 10.0
WELL_AFTER_S = 60.0
"""How long a part that only observes has to run for its fault to end."""
RESTART_AFTER_S = 300.0
"""A lasting failure restarts the driver this often. Calls of Docker wait during each restart."""


class Supervisor:
    """`on_failure` gets the fault of a part that the host needs. `restart` restarts the driver."""

    def __init__(
        self, faults: Faults, *, on_failure: Callable[[str], None], restart: Callable[[], None]
    ) -> None:
        self._faults = faults
        self._on_failure = on_failure
        self._restart = restart
        self._has_dropped_work = asyncio.Event()
        self._failed_callbacks: set[str] = set()

    def contain(self, source: object, error: Exception) -> None:
        """See `OnFailure`. Nothing repeats a callback, so its fault lasts until the driver restarts."""
        owner = getattr(source, "__self__", source)
        is_fast_path = isinstance(owner, CachePart) and owner.turn is Turn.DATAPATH
        if is_fast_path or (isinstance(owner, Part) and owner.is_vital):
            raise error
        name = getattr(owner, "__qualname__", type(owner).__name__)
        if name not in self._failed_callbacks:
            self._failed_callbacks.add(name)
            log.error("part failed, the agent goes on", part=name, exc_info=error)
            self._note_dropped_work(f"callback of {name}", name, error_text(error))

    async def run(self, parts: Iterable[Part], until: Callable[[], Awaitable[None]]) -> None:
        """Run the parts until `until` returns. Raises an ExceptionGroup with the error of a vital part."""
        async with asyncio.TaskGroup() as root:
            tasks = [root.create_task(self._repeat(part)) for part in parts]
            tasks.append(root.create_task(self._restart_later()))
            await until()
            for task in tasks:
                task.cancel()

    async def _repeat(self, part: Part) -> None:
        """Run a part until it returns."""
        name, task = type(part).__name__, asyncio.current_task()
        source = f"failure of {name} {id(part)}"
        async for retry in Retry(first_s=FIRST_PAUSE_S, last_s=LAST_PAUSE_S):
            clearing = asyncio.get_running_loop().call_later(WELL_AFTER_S, self._recovered, part, source)
            try:
                # In a task of its own: in Python 3.11, a failed TaskGroup leaves its parent `cancelling`.
                await asyncio.create_task(part.run())
                return
            except Exception as error:
                clearing.cancel()
                if part.is_vital:
                    raise
                if retry.is_new(text := error_text(error)):
                    log.exception("part failed, the agent goes on", part=name)
            if task is not None and task.cancelling():
                return  # The part's clean-up has failed, and its error has replaced the cancellation.
            if part.only_observes:
                self._faults.set(source, fault_kinds.FAILED_OBSERVER(part=name, error=text))
            else:
                self._note_dropped_work(source, name, text)

    def _note_dropped_work(self, source: str, part: str, error: str) -> None:
        self._faults.set(source, fault := fault_kinds.FAILED_PART(part=part, error=error))
        self._has_dropped_work.set()
        self._on_failure(fault.text)

    def _recovered(self, part: Part, source: str) -> None:
        if part.only_observes:
            self._faults.clear(source)

    async def _restart_later(self) -> None:
        await self._has_dropped_work.wait()
        await asyncio.sleep(RESTART_AFTER_S)
        log.info("restarting, because a failed part may have dropped work")
        self._restart()


def error_text(error: BaseException) -> str:
    """Return the type and the message of an error, or of the first one in a group."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return without_passwords(" ".join(f"{type(error).__name__}: {error}".split()))
