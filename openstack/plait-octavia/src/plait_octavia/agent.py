"""The provider agent, a process of octavia-driver-agent. One of all is elected, and settles load balancers.

A load balancer is settled when it is PENDING, when a record of its service or floating IP changes, when a
host that checks its members comes or goes, after a failure, and in each audit.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping
from contextlib import aclosing, suppress
from multiprocessing.synchronize import Event
from time import monotonic
from typing import NamedTuple

from octavia_lib.api.drivers.driver_lib import DriverLibrary
from oslo_config import cfg
from oslo_utils.uuidutils import is_uuid_like

from plait.cluster.member_store import MemberStore
from plait.intent import Intent, IntentError
from plait.model.checks import Invalid
from plait.model.codec import decode, encode
from plait.model.entities import Problem, ProblemReport
from plait.model.health.faults import first_problems
from plait.model.routing.external import FloatingAddress, Publication
from plait.model.services import Service
from plait.runtime.retry import Retry
from plait.runtime.tasks import until_one_ends, wait_at_most
from plait.store import keys
from plait.store.api import LeaseLost, Put, Store, StoreError
from plait.store.election import Election, Term
from plait.store.follow import Changes, Full, follow
from plait_octavia import config, database, settle, statuses
from plait_octavia.balancer import Balancer

log = logging.getLogger(__name__)

POLL_S = 0.1
"""The time between two queries for PENDING load balancers. Octavia has no hook after a request's commit."""
PATIENCE_S = 10.0
"""How long a request stays PENDING while Plait refuses it. Its network may still be on its way."""
_LAST_RETRY_S = 30.0
_AT_ONCE = 8
_MOST_PROBLEMS = 100


def run(exit_event: Event) -> None:
    """Run until the event is set. octavia-driver-agent calls it again after an exception."""
    config.register()
    sockets = cfg.CONF.driver_agent
    library = DriverLibrary(sockets.status_socket_path, sockets.stats_socket_path, sockets.get_socket_path)
    asyncio.run(_run(exit_event, library.update_loadbalancer_status))


async def _run(exit_event: Event, report: Callable[[statuses.Update], None]) -> None:
    async def until_exit() -> None:
        while not await asyncio.to_thread(exit_event.wait, 1):
            pass

    async def lead(store: Store) -> None:
        plait = Intent(store, project=cfg.CONF.plait.project)
        election = Election(store, _work(plait))
        async for _ in Retry():
            try:
                await election.lead(lambda term: Leader(plait, term, report).run())
            except* (LeaseLost, StoreError) as error:
                log.info("the store is unavailable, electing again: %s", error.exceptions[0])

    await until_one_ends(until_exit(), MemberStore(cfg.CONF.plait.store).run(lead))


def _work(plait: Intent) -> str:
    return f"octavia-{plait.project}"


class _Failure(NamedTuple):
    """Since when a load balancer fails, and whether a request waited for it the last time."""

    since: float
    is_pending: bool


class Leader:
    """The work of the elected agent, for one term."""

    def __init__(self, plait: Intent, term: Term, report: Callable[[statuses.Update], None]) -> None:
        self._plait = plait
        self._term = term
        self._report = report
        self._due: dict[str, float] = {}
        self._under_way: set[str] = set()
        self._wake = asyncio.Event()
        self._failures: dict[str, _Failure] = {}
        self._problems: dict[str, Problem] = {}
        self._problems_changed = asyncio.Event()
        self._names: dict[str, str] = {}
        """The load balancer of each service, by the service's id."""
        self._floating: dict[str, FloatingAddress] = {}
        self._published: dict[str, str | None] = {}
        self._reads: dict[str, set[str]] = {}
        """Of each load balancer its Neutron port, and the keys of the hosts that check its members."""

    async def run(self) -> None:
        """Run for ever. Raises StoreError."""
        log.info("this process settles Plait's load balancers for all driver agents")
        prefixes = {
            keys.SERVICES: self._service_changed,
            keys.FLOATING: self._floating_changed,
            keys.PUBLICATIONS: self._publication_changed,
            keys.HOSTS: lambda key, _: self._add_readers(key),
        }
        async with asyncio.TaskGroup() as group:
            for prefix, changed in prefixes.items():
                group.create_task(self._follow(prefix, changed, is_read := asyncio.Event()))
                await is_read.wait()
            group.create_task(self._poll())
            group.create_task(self._write_problems())
            await self._dispatch(group)

    # -- what is due

    def _add(self, ids: Iterable[str | None], at: float | None = None) -> None:
        due = monotonic() if at is None else at
        self._due.update({id: min(due, self._due.get(id, due)) for id in ids if id is not None})
        self._wake.set()

    def _add_readers(self, read: str) -> None:
        self._add(id for id, reads in self._reads.items() if read in reads)

    async def _poll(self) -> None:
        """Queue PENDING load balancers before all others, and all of them for each audit."""
        audit_at = 0.0
        async for retry in Retry():
            try:
                while True:
                    pending = await asyncio.to_thread(database.ids, only_pending=True)
                    waiting = {id for id, each in self._failures.items() if each.is_pending}
                    self._add(set(pending) - waiting - self._under_way, at=0.0)
                    if monotonic() >= audit_at:
                        self._add((*await asyncio.to_thread(database.ids), *self._names.values()))
                        audit_at = monotonic() + cfg.CONF.plait.audit_interval
                    self._note("database", None)
                    retry.succeeded()
                    await asyncio.sleep(POLL_S)
            except Exception as error:
                log.log(retry.level, "can't read Octavia's database: %s", _reason(error))
                self._note("database", f"can't be read ({_reason(error)}): see the driver agent's log")

    async def _follow(
        self, prefix: str, changed: Callable[[str, bytes | None], None], is_read: asyncio.Event
    ) -> None:
        async with aclosing(follow(self._plait.store, prefix)) as events:
            async for event in events:
                items: Mapping[str, bytes | None] = {}
                if isinstance(event, Full):
                    items = event.items
                    is_read.set()
                elif isinstance(event, Changes):
                    items = {each.key: each.value for each in event.changes}
                for key, value in items.items():
                    with suppress(Invalid):  # `plait audit` reports unreadable records.
                        changed(key, value)

    def _service_changed(self, key: str, value: bytes | None) -> None:
        id = key.removeprefix(keys.SERVICES).partition("/")[0]
        if key == keys.service(id):
            self._add([self._names.pop(id, None)])
            if value is not None and is_ours(service := decode(Service, value), self._plait):
                self._names[id] = service.name
        self._add([self._names.get(id)])

    def _floating_changed(self, key: str, value: bytes | None) -> None:
        before = self._floating.pop(key, None)
        if value is not None and (after := decode(FloatingAddress, value)).kept_for:
            self._floating[key] = after
        for each in filter(None, (before, self._floating.get(key))):
            self._add_readers(each.kept_for.partition("/")[0])

    def _publication_changed(self, key: str, value: bytes | None) -> None:
        if value is not None:
            self._published[key] = decode(Publication, value).service
        service = self._published.pop(key, None) if value is None else self._published[key]
        self._add([self._names.get(service or "")])

    async def _dispatch(self, group: asyncio.TaskGroup) -> None:
        while True:
            self._wake.clear()
            free = (each for each in self._due.items() if each[0] not in self._under_way)
            id, due = min(free, key=lambda each: each[1], default=(None, 0.0))
            if id is None or len(self._under_way) >= _AT_ONCE:
                await self._wake.wait()
            elif due > monotonic():
                await wait_at_most(self._wake, due - monotonic())
            else:
                del self._due[id]
                self._under_way.add(id)
                group.create_task(self._attempt(id))

    # -- one load balancer

    async def _attempt(self, id: str) -> None:
        """Settle a load balancer. After a failure, wait a quarter of the time for which it has failed."""
        since = self._failures.get(id, _Failure(monotonic(), False)).since
        is_pending = True
        try:
            balancer = await asyncio.to_thread(database.read, id)
            is_pending = balancer is not None and balancer.is_pending
            is_equal = await self._settle(id, balancer, is_patient=monotonic() - since < PATIENCE_S)
            is_pending = False
        except Exception as error:
            is_equal = False
            if monotonic() - since >= PATIENCE_S:
                self._note(id, f"differs from Octavia: {_reason(error)}")
        finally:
            self._under_way.discard(id)
            self._wake.set()
        if is_equal:
            self._failures.pop(id, None)
        else:
            self._failures[id] = _Failure(since, is_pending)
            self._add([id], monotonic() + min(POLL_S + (monotonic() - since) / 4, _LAST_RETRY_S))

    async def _settle(self, id: str, balancer: Balancer | None, *, is_patient: bool) -> bool:
        """Write the service and the statuses, and return whether Plait has taken all. Raises any error."""
        if balancer is not None:
            self._reads.setdefault(id, set()).add(balancer.port)
        now = await settle.compare(self._plait, id, balancer, self._floating.values())
        refused: dict[str, str] = {}
        try:
            refused = await settle.write(self._plait, now) if any(now.differences()) else {}
        except (IntentError, Invalid) as error:
            if is_patient or balancer is None or balancer.is_deleted:
                raise
            refused[id] = f"differs from Octavia: {error}"
        left_out = {**now.wanted.left_out, **refused}
        self._note(id, next(iter((*refused.values(), *left_out.values())), None), is_warning=not refused)
        if balancer is None:
            self._reads.pop(id, None)
            return True
        hosts = (each.checked_by for each in (now.state.backends if now.state else ()))
        self._reads[id] = {balancer.port, *(keys.host(each) for each in hosts if each is not None)}
        update = statuses.update_of(balancer, now.healthy, left_out, has_failed=id in refused)
        for portion in statuses.in_portions(update):
            await asyncio.to_thread(self._report, portion)
        if balancer.is_deleted:
            del self._reads[id]
        return not refused

    # -- `plait status`

    def _note(self, name: str, text: str | None, *, is_warning: bool = False) -> None:
        before = self._problems.pop(name, None)
        if text is not None:
            self._problems[name] = _problem(self._plait, name, text, is_warning=is_warning)
        if self._problems.get(name) != before:
            self._problems_changed.set()
            if text is not None:
                log.warning("%s: %s", name, text)

    async def _write_problems(self) -> None:
        """Keep the problems in one record, under the term's lease; another one shows a missing leader."""
        key = keys.problems(f"octavia/{self._plait.project}")
        text = "no driver agent reaches this store, so load balancers stay PENDING: see their logs"
        missing = (_problem(self._plait, "agent", text),)
        expected = encode(
            ProblemReport(reporter="octavia", problems=missing, unless_elected=_work(self._plait))
        )
        while True:
            self._problems_changed.clear()
            worst = sorted(self._problems.values(), key=lambda each: (each.is_warning, each.name))
            report = encode(ProblemReport(reporter="octavia", problems=first_problems(worst, _MOST_PROBLEMS)))
            writes = [Put(key, expected), Put(f"{key}/balancers", report, self._term.lease)]
            await self._plait.store.commit([self._term.fence], writes)
            await self._problems_changed.wait()


def is_ours(service: Service, plait: Intent) -> bool:
    """Whether a service is a load balancer's. Others were created by hand, and stay."""
    return service.project == plait.project and bool(is_uuid_like(service.name))


def _problem(plait: Intent, name: str, text: str, *, is_warning: bool = False) -> Problem:
    return Problem(kind="octavia", name=name, project=plait.project, text=text, is_warning=is_warning)


def _reason(error: Exception) -> str:
    """Return one line. Errors of Octavia's library have their text in an attribute."""
    return str(getattr(error, "fault_string", None) or error).partition("\n")[0] or type(error).__name__
