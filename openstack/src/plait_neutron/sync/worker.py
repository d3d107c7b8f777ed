"""The thread of a process that settles what changed there."""

import asyncio
import logging
import os
import socket
import threading
from collections.abc import Callable, Coroutine, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

from neutron_lib import exceptions
from oslo_config import cfg

from plait.cluster.member_store import MemberStore
from plait.intent import Intent
from plait.runtime.retry import Retry
from plait.store.api import LeaseLost, Store, StoreError
from plait.store.election import Election
from plait_neutron.sync import vnis
from plait_neutron.sync.audit import Audit
from plait_neutron.sync.kind import Kind, Ref
from plait_neutron.sync.neutron import Neutron
from plait_neutron.sync.problems import FORMER, Note, Problems
from plait_neutron.sync.queue import Queue
from plait_neutron.sync.report import reason
from plait_neutron.sync.settler import Failures, Settler

log = logging.getLogger(__name__)

T = TypeVar("T")
Duty = Callable[[Intent, Neutron], Coroutine[None, None, None]]

_CALLS_AT_ONCE = 4
"""Calls to Neutron's plugins, each with a connection to its database."""

_ASK_TIMEOUT_S = 10.0

_SERVER = "server"
"""In place of a kind, for the problem of a process."""


class StoreUnavailable(exceptions.ServiceUnavailable):
    """A request needs an answer from Plait's store."""

    message = "Plait's store is unavailable (%(reason)s): see 'plait status', and try again"


class Worker:
    """Settles the objects that are passed to `changed`. Until it is started, it ignores them.

    `duties` are what one process does for all servers, besides audits.
    """

    def __init__(self) -> None:
        self.kinds: dict[str, Kind[Any]] = {}
        self.duties: dict[str, Duty] = {}
        self._loop: asyncio.AbstractEventLoop | None = None
        self._wake = asyncio.Event()
        self._queue = Queue()
        self._election: Election | None = None
        self._plait: Intent | None = None
        self._outages: set[str] = set()

    @property
    def is_store_away(self) -> bool:
        """Whether this process has just failed to open or reach Plait's store."""
        return self._loop is not None if self._election is None else self._election.is_store_away

    def start(self) -> None:
        """Run in a thread of this process; a second call does nothing."""
        if self._loop is None:
            self._loop = asyncio.new_event_loop()
            threading.Thread(target=self._run_thread, args=(self._loop,), name="plait", daemon=True).start()

    def changed(self, refs: Iterable[Ref]) -> None:
        """Queue objects that may have changed. Call it from any thread."""
        if self._loop is not None:
            self._loop.call_soon_threadsafe(self._add, list(refs))

    def ask(self, read: Callable[[Intent], Coroutine[None, None, T]]) -> T:
        """Return what `read` finds in Plait's store. Call it from another thread. Raises StoreUnavailable."""
        loop, plait = self._loop, self._plait
        if loop is None or plait is None:
            raise StoreUnavailable(reason="this server is not connected to it")
        answer = asyncio.run_coroutine_threadsafe(read(plait), loop)
        try:
            return answer.result(_ASK_TIMEOUT_S)
        except (StoreError, TimeoutError) as error:
            answer.cancel()
            raise StoreUnavailable(reason=str(error) or "it does not answer") from None

    async def run(self, store: Store, neutron: Neutron) -> None:
        """Settle changes, and take part in the election for the rest; for ever."""
        self._loop = asyncio.get_running_loop()
        problems = Problems(store, cfg.CONF.plait.project)
        settler = self.settler(store, neutron, problems)
        self._election, self._plait = Election(store, _work()), settler.plait
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(problems.run())
                group.create_task(self._settle_changes(settler, group))
                group.create_task(self._lead(self._election, settler))
        finally:
            self._election = self._plait = None
            self._queue.interrupt(self._loop.time())

    async def _lead(self, election: Election, settler: Settler) -> None:
        """Do the duties whenever this process is elected; for ever."""

        async def work(_: object) -> None:
            log.info("this process compares Neutron with Plait for all servers")
            await self._do_duties(settler)

        while True:
            try:
                await election.lead(work)
            except* LeaseLost:
                log.info("the store was unavailable for too long: another process may be elected")

    def settler(self, store: Store, neutron: Neutron, problems: Problems | None = None) -> Settler:
        """Return a settler of all kinds."""
        plait = Intent(store, project=cfg.CONF.plait.project, vnis=vnis.configured())
        return Settler(plait, neutron, tuple(self.kinds.values()), self.changed, problems)

    def _run_thread(self, loop: asyncio.AbstractEventLoop) -> None:
        with ThreadPoolExecutor(_CALLS_AT_ONCE, "plait-neutron") as executor:
            try:
                work = partial(self.run, neutron=Neutron(executor))
                loop.run_until_complete(MemberStore(cfg.CONF.plait.store).run(work))
            finally:
                self._loop = None

    def _add(self, refs: Iterable[Ref]) -> None:
        self._queue.add(refs, asyncio.get_running_loop().time())
        self._wake.set()

    # What changed in this process

    async def _settle_changes(self, settler: Settler, group: asyncio.TaskGroup) -> None:
        clock = asyncio.get_running_loop().time
        outage = Retry()
        while True:
            self._wake.clear()
            if taken := self._queue.take(clock()):
                group.create_task(self._settle(settler, taken, outage))
            due = self._queue.next_due()
            try:
                async with asyncio.timeout_at(due):
                    await self._wake.wait()
            except TimeoutError:
                continue

    async def _settle(self, settler: Settler, taken: list[Ref], outage: Retry) -> None:
        clock = asyncio.get_running_loop().time
        try:
            failures = await settler.settle(taken)
        except Exception as error:
            log.log(outage.level, "%d changes wait for a store or database: %s", len(taken), reason(error))
            await self._note_outage(settler, "changes", error)
            self._queue.postpone(taken, clock() + outage.next_delay_s())
        else:
            outage.succeeded()
            await self._note_outage(settler, "changes", None)
            await self._note_failures(settler, failures)
            for ref in self._queue.finish(taken, failures, clock()):
                log.warning("%s %s differs in Plait: %s", ref.kind, ref.id, reason(failures[ref]))
        self._wake.set()

    async def _note_failures(self, settler: Settler, failures: Failures) -> None:
        """Write the lasting failures for `plait status`; if the store is unreachable, the next retry does."""
        lasting = {ref: each for ref, each in failures.items() if self._queue.is_lasting(ref)}
        if lasting and settler.problems is not None:
            with suppress(StoreError):
                await settler.problems.write(
                    {ref: Note(f"differs from Neutron: {reason(each)}") for ref, each in lasting.items()}
                )

    async def _note_outage(self, settler: Settler, work: str, error: Exception | None) -> None:
        """Write for `plait status` that a work of this process fails as a whole, or succeeds again."""
        is_news = error is not None or work in self._outages
        if settler.problems is None or not is_news or isinstance(error, StoreError):
            return
        self._outages.add(work)
        text = f"can't follow Neutron ({error and reason(error)}): see the log of that server"
        ref = Ref(_SERVER, f"{socket.gethostname()}-{os.getpid()}-{work}")
        with suppress(StoreError):
            await settler.problems.write({ref: None if error is None else Note(text)})
            if error is None:
                self._outages.discard(work)

    # What one process does for all

    async def _do_duties(self, settler: Settler) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self._audit(settler))
            for duty in self.duties.values():
                group.create_task(self._repeat(duty, settler))

    async def _audit(self, settler: Settler) -> None:
        audit, retry = Audit(settler), Retry()
        clock = asyncio.get_running_loop().time
        while True:
            begun = clock()
            try:
                if settler.problems is not None:
                    await settler.problems.expect_server(_work())
                differing = await audit.differing()
                noted = {} if settler.problems is None else await settler.problems.read()
            except Exception as error:
                log.log(retry.level, "can't compare Neutron with Plait: %s", reason(error))
                await self._note_outage(settler, "audit", error)
                await retry.pause()
                continue
            retry.succeeded()
            await self._note_outage(settler, "audit", None)
            level = logging.INFO if differing else logging.DEBUG
            log.log(
                level, "%d objects differ between Neutron and Plait (%.1f s)", len(differing), clock() - begun
            )
            self._add(differing)
            outdated = noted.items() ^ audit.left_out.items()
            self._add(ref for ref, _ in outdated if ref.kind not in (_SERVER, FORMER))
            await asyncio.sleep(cfg.CONF.plait.audit_interval)

    async def _repeat(self, duty: Duty, settler: Settler) -> None:
        """Run a duty, which never ends, and restart it after each error."""
        async for retry in Retry():
            try:
                await duty(settler.plait, settler.neutron)
            except Exception as error:
                log.log(retry.level, "%s: %s", duty.__name__, reason(error))


def _work() -> str:
    """Return the name of the work that one process is elected for."""
    return f"neutron-{cfg.CONF.plait.project}"
