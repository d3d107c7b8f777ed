"""All work on this host's containers, with its repetitions and the problems that it finds.

A step, such as an inspection, is a function of the id of a container, or of an object of containers like a
service. It returns whether it is done.

Rule 1: a step runs at most once at a time for a container, and runs again if it has become due meanwhile.
Rule 2: a step that hangs delays no other container, and no other step of its own container.
Rule 3: a step that lacks the store or the engine is repeated within a second. One that is not done is
repeated after pauses that grow. A problem alone repeats nothing, because most last until their cause changes.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterator
from contextlib import contextmanager

import structlog
from msgspec import DecodeError

from plait.agent.faults import Faults
from plait.model.health.faults import Fault
from plait.net.http.unix_http import HttpError
from plait.runtime.retry import Retry
from plait.runtime.tasks import wait_at_most
from plait.store.api import StoreError

log = structlog.get_logger("plait.containers")

Step = Callable[[str], Awaitable[bool]]
_Job = tuple[str, Step]

UNAVAILABLE = (StoreError, OSError, HttpError, DecodeError)
"""The errors of a store or an engine that does not answer."""
_COMPONENT = "containers"
_LONGEST_PAUSE_S = 30.0
_AT_ONCE, _COUNTS_FOR_S = 8, 1.0
"""A step runs for so many containers at once, not counting those for which it takes longer."""


class WorkQueue:
    """The steps that are due, by container."""

    def __init__(self, faults: Faults) -> None:
        self._faults = faults
        self._is_due: dict[_Job, asyncio.Event] = {}
        """Has every job that waits for its turn, runs, or pauses before its next attempt."""
        self._new = asyncio.Queue[_Job]()
        self._turns = defaultdict[Step, asyncio.Semaphore](lambda: asyncio.Semaphore(_AT_ONCE))
        self._problems: dict[_Job, list[Fault | str]] = {}
        self._awaited: dict[_Job, asyncio.Future[Exception | None]] = {}

    def add(self, id: str, step: Step) -> None:
        """Run a step as soon as possible."""
        self.begin(id, step)
        self._is_due[id, step].set()

    def begin(self, id: str, step: Step) -> None:
        """Run a step, unless it is being repeated already: its pause is not cut short."""
        if (id, step) not in self._is_due:
            self._is_due[id, step] = asyncio.Event()
            self._new.put_nowait((id, step))

    async def attempt(self, id: str, step: Step) -> None:
        """Run a step as soon as possible, and wait for the end of that attempt. Raises what it raises."""
        self.add(id, step)
        ended = self._awaited.setdefault((id, step), asyncio.Future())
        if (error := await asyncio.shield(ended)) is not None:
            raise error

    def repeat_reported(self) -> None:
        """Run the steps that have found problems again, because a possible cause has changed."""
        for job in self._problems:
            self.add(*job)

    def report(self, id: str, step: Step, problems: Collection[Fault | str]) -> None:
        """Replace the problems that a step has found with a container, in the host's status."""
        if self._problems.get((id, step), []) == list(problems):
            return
        if problems:
            log.warning("container has a problem", reason="; ".join(map(str, problems)))
            self._problems[id, step] = list(problems)
        else:
            del self._problems[id, step]
        present = [problem for problems in self._problems.values() for problem in problems]
        self._faults.set_component(_COMPONENT, present)

    @contextmanager
    def deadline(self, id: str, step: Step, within_s: float, problem: str) -> Iterator[None]:
        """Report a problem if the block takes longer. The block continues."""
        timer = asyncio.get_running_loop().call_later(within_s, self.report, id, step, [problem])
        try:
            yield
        finally:
            timer.cancel()

    async def run(self) -> None:
        """Run until cancelled. A later call continues the unfinished jobs."""
        self._new = asyncio.Queue()
        async with asyncio.TaskGroup() as group:
            for job in self._is_due:
                group.create_task(self._finish(job))
            while True:
                group.create_task(self._finish(await self._new.get()))

    async def _finish(self, job: _Job) -> None:
        is_due, soon, later = self._is_due[job], Retry(), Retry(last_s=_LONGEST_PAUSE_S)
        while True:
            try:
                if not await self._take_turn(*job):
                    await wait_at_most(is_due, later.next_delay_s())
                elif not is_due.is_set():
                    break
            except UNAVAILABLE:
                await wait_at_most(is_due, soon.next_delay_s())
        del self._is_due[job]
        if all(step != job[1] for _, step in self._is_due):
            del self._turns[job[1]]

    async def _take_turn(self, id: str, step: Step) -> bool:
        turns = self._turns[step]
        await turns.acquire()
        self._is_due[id, step].clear()
        ended = self._awaited.pop((id, step), asyncio.Future())
        failure: Exception | None = InterruptedError("the agent's work on containers was interrupted")

        def end_turn() -> None:
            if not timer.cancelled():
                timer.cancel()
                turns.release()

        timer = asyncio.get_running_loop().call_later(_COUNTS_FOR_S, end_turn)
        try:
            await asyncio.sleep(0)  # A step that needs only the replica never yields.
            is_done, failure = await step(id), None
            return is_done
        except UNAVAILABLE as error:
            failure = error
            raise
        finally:
            ended.set_result(failure)
            end_turn()
