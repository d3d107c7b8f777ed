"""The task of the few hosts that watch the cluster: it keeps the journals current, round by round.

Rule 1: the host that the stored journal names judges the verdict. When its agent is gone, another watcher
takes the journal by a compare-and-swap, and so knows which messages were sent.
Rule 2: an outage of the store is one problem, in a journal on the disk of the host that reports it.
Rule 3: a store that refuses writes, such as a full one, stops no message.
Rule 4: without a URL, only a change starts a round.
Rule 5: each watcher has the acceptances on its disk, because a manager's maintenance takes the store away.
Nobody judges then, so each watcher sends the new failures of its own containers.
"""

import asyncio
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Set
from contextlib import aclosing, suppress
from dataclasses import dataclass

from msgspec.structs import replace

from plait.agent.faults import Faults
from plait.agent.replica.records import ReplicaRecords
from plait.diagnose.agent_view import CLUSTER_RECOVERY, RECOVERY
from plait.diagnose.status import overview
from plait.features.alerts import webhook
from plait.features.alerts.delivery import Delivery, Send
from plait.features.alerts.faults import NO_VERDICT, STORE_UNREACHABLE, UNDELIVERED
from plait.features.alerts.journal import Journal
from plait.features.alerts.model import JournalRecord, Receivers, Stage
from plait.features.alerts.records import JOURNAL, outages_key
from plait.intent.errors import some
from plait.migrations.engine_texts import unquoted_journal
from plait.model.checks import Invalid
from plait.model.codec import encode
from plait.model.compose.applications import Application
from plait.model.entities import Problem
from plait.model.health import fault_kinds
from plait.model.health.accepted_problems import AcceptedProblems, acceptance_of, identity_of, maintenance_of
from plait.model.health.causes import on_hosts
from plait.model.messages import Message
from plait.runtime.tasks import closed_after, until_one_ends, wait_at_most
from plait.store import keys
from plait.store.api import ABSENT, Conflict, Put, Revision, Store, StoreDenied, StoreError
from plait.store.certificate_errors import certificate_remedy
from plait.store.follow import follow_record
from plait.store.followed_reads import FollowedReads
from plait.store.reads import Items, as_read, below, read_item, readable, reported

ROUND_S = 5.0
"""The shortest pause between two rounds."""
IDLE_S = 30.0
"""The longest one while a URL is set, because acceptances and certificates expire without a change."""
REST_PER_CPU_S = 20
STORE_TIMEOUT_S = 10.0
RECOVERY_S = 30.0
"""The time after maintenance in which nothing is sent, because a script ends it right after a start."""
_OUTAGES, _ACCEPTED = "outages of the store", "accepted problems"
"""The topics of notes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WatchingHost:
    """The watcher's access to its host. `disk` keeps notes, and `changed` is set when a round may be due."""

    name: str
    store: Store
    disk: ReplicaRecords
    faults: Faults
    changed: asyncio.Event
    is_cluster: bool
    may_judge: Callable[[str], bool]
    """Whether a host is among those that can keep the stored journal."""
    reports_outages: Callable[[], bool]
    silent_hosts: Callable[[], Collection[str]]
    managers: Callable[[], Collection[str]]
    refused_store: Callable[[], Store | None]
    """Opens the store if it answers, but the agent does not follow it."""
    now: Callable[[], float] = time.time
    send: Send = webhook.send


class Watcher:
    """Watches the cluster from `host`, for one setting of the `receivers`."""

    def __init__(self, host: WatchingHost, receivers: Receivers) -> None:
        self._host, self._store, self._receivers = host, host.store, receivers
        self._delivery = Delivery(host.name, receivers, host.faults, host.send)
        noted = host.disk.notes(_OUTAGES, JournalRecord).get("", JournalRecord())
        self._outages = Journal(unquoted_journal(noted).incidents)
        self._journal = Journal()
        """Empty unless this host judges."""
        self._is_judge = False
        self._judged = FollowedReads(host.store)
        """The records of the verdict, while this host judges."""
        self._loaded_at = ABSENT
        self._accepted = host.disk.notes(_ACCEPTED, AcceptedProblems).get("", AcceptedProblems())
        self._has_acceptances = asyncio.Event()
        self._sent: set[tuple[str, str]] = set()
        """The names and remedies of the open problems that the judge has sent."""

    async def run(self) -> None:
        """Run until cancelled."""
        try:
            await until_one_ends(
                self._repeat(),
                self._follow_acceptances(),
                self._delivery.run((self._outages, self._journal), self._on_sent),
            )
        finally:
            await self._judged.forget()

    async def _follow_acceptances(self) -> None:
        """A manager may shut down right after the announcement of its maintenance, before the next round."""
        await follow_record(self._store, keys.ACCEPTANCES, keys.ACCEPTED_PROBLEMS, self._note_acceptances)

    def _note_acceptances(self, value: bytes | None) -> None:
        accepted = reported(AcceptedProblems, keys.ACCEPTED_PROBLEMS, value)
        self._host.disk.note(_ACCEPTED, "", accepted)
        self._accepted = accepted or AcceptedProblems()
        self._has_acceptances.set()

    def _on_sent(self) -> None:
        self._note_outages()
        self._host.changed.set()

    async def _repeat(self) -> None:
        while True:
            began_s = time.thread_time()
            self._host.changed.clear()
            revision = await self._round()
            rest_s = max(ROUND_S, REST_PER_CPU_S * (time.thread_time() - began_s))
            await wait_at_most(self._host.changed, min(rest_s, IDLE_S))
            now = self._host.now()
            if revision is not None and self._journal.is_settled(now) and self._outages.is_settled(now):
                idle_s = IDLE_S - ROUND_S if self._receivers.has_url else None
                await until_one_ends(self._until_written(revision), wait_at_most(self._host.changed, idle_s))

    async def _until_written(self, revision: Revision) -> None:
        prefix = keys.ROOT if self._is_judge else keys.HEALTH
        with suppress(StoreError):
            async with aclosing(self._store.watch(prefix, revision)) as batches:
                await anext(batches, None)

    async def _round(self) -> Revision | None:
        """Update both journals. Return the revision before the round; None without a store."""
        own_key = outages_key(self._host.name)
        try:
            async with asyncio.timeout(STORE_TIMEOUT_S):
                stored = await self._store.get([JOURNAL, own_key])
                await self._has_acceptances.wait()
            await self._keep_journal(stored.items)
        except (StoreError, TimeoutError) as error:
            outage = await self._outage(error)
            is_on_duty = self._outages.has_open or self._host.reports_outages()
            self._observe_outage([*([outage] if is_on_duty else ()), *self._own_failures(outage)])
            # The heartbeat of a removed host would hide the death of its former cluster.
            self._delivery.after_round(is_on_duty=is_on_duty and not isinstance(error, StoreDenied))
            return None
        self._leave_failures_to_judge()
        self._observe_outage([])
        self._delivery.after_round(is_on_duty=self._is_judge)
        if self._outages.recorded(self._host.now()):
            await self._save(self._outages, own_key, stored.items)
        return stored.revision

    # -- the verdict

    async def _keep_journal(self, items: Items) -> None:
        """Apply rule 1. Raises StoreError."""
        record = next(readable(JournalRecord, below(items, JOURNAL)), JournalRecord())
        sent = (incident.problem for incident in record.incidents if incident.sent is Stage.START)
        self._sent = {(problem.name, problem.remedy) for problem in sent}
        if not self._host.may_judge(self._host.name) or await self._is_other_judge(record.host):
            await self._resign()
            return
        # The journal in memory is ahead of the stored one, unless another host has written that since.
        revision = as_read(items, JOURNAL).revision
        if not self._is_judge or (record.host not in ("", self._host.name) and revision != self._loaded_at):
            self._journal.incidents, self._journal.news = list(record.incidents), list(record.news)
            self._is_judge, self._loaded_at = True, revision
        await self._observe_verdict()
        self._announce(self._journal)
        if not await self._save(self._journal, JOURNAL, items):
            await self._resign()

    async def _is_other_judge(self, host: str) -> bool:
        if host == self._host.name or not self._host.may_judge(host):
            return False
        return await read_item(self._store, keys.health(host)) is not None

    async def _resign(self) -> None:
        self._is_judge = False
        self._journal.incidents, self._journal.news = [], []
        await self._judged.forget()

    async def _observe_verdict(self) -> None:
        await self._judged.refresh()
        try:
            seen = await overview(self._judged)
        except Invalid as error:
            lasting = [incident.problem for incident in self._journal.incidents if incident.ended is None]
            self._observe(self._journal, [NO_VERDICT(error=error).of("cluster", ""), *lasting])
            return
        states = [host.state for host in seen.hosts]
        silent = {state.host.name for state in states if state.health is None or state.lost_by}
        self._journal.observe_news((one for one in seen.coded_notices if one.is_news), self._host.now())
        self._observe(self._journal, seen.present, silent)

    # -- outages

    async def _outage(self, error: Exception) -> Problem:
        if refusal := await self._refusal():
            return refusal
        message = Message.quoting(error)
        details = f" ({message.problem or 'it gives no answer'})"
        remedy = message.remedy or RECOVERY
        silent = sorted(self._host.silent_hosts())
        if silent and not certificate_remedy(message.problem):
            details = f", and has lost contact with {some('host', silent)}"
            remedy = CLUSTER_RECOVERY if self._host.is_cluster else RECOVERY
        for problem in self._host.faults.reported:
            if problem.code == fault_kinds.OTHER_MANAGER.code:
                remedy = problem.text
        fault = STORE_UNREACHABLE(host=self._host.name, details=details, remedy=remedy)
        managers = self._host.managers()
        suspects = silent if any(host in managers for host in silent) else sorted({*silent, *managers})
        # A host that has lost several others is probably cut off itself. Of two hosts, either may be.
        own = self._host.name if len(silent) != 1 else ""
        return fault.caused_by(*map(on_hosts, suspects)).of("store", "", seen_by=own)

    async def _refusal(self) -> Problem | None:
        """Return this host's line of `plait status`, if the store answers but is not the known one."""
        with suppress(StoreError, Invalid, TimeoutError):
            if (store := self._host.refused_store()) is None:
                return None
            async with closed_after(store), asyncio.timeout(STORE_TIMEOUT_S):
                for host in (await overview(store)).hosts:
                    if host.held and host.held.host == self._host.name:
                        return host.own_problems[0]
        return None

    def _own_failures(self, outage: Problem) -> Iterator[Problem]:
        """Yield the failures of rule 5, with the silent hosts of their applications as possible causes."""
        followed = {
            identity_of(incident.problem) for incident in self._outages.incidents if not incident.ended
        }
        applications = self._host.disk.find_all(Application, keys.placement.prefix())
        hosts = {(application.project, application.name): application.hosts for application in applications}
        for failure in self._host.faults.reported:
            # A crash loop's text changes with each end, and the judge may have added to a remedy.
            is_sent = any(
                name == failure.name and remedy.startswith(failure.remedy) for name, remedy in self._sent
            )
            is_new = self._maintenance(outage) and not is_sent
            if failure.kind == Application.kind and (is_new or identity_of(failure) in followed):
                lacking = hosts.get((failure.project or "", failure.name), set()) & {
                    *self._host.silent_hosts()
                }
                has_ended = failure.code == fault_kinds.SERVICE_FAILED.code
                yield failure if has_ended else replace(failure, causes=(on_hosts(*sorted(lacking)),))

    def _leave_failures_to_judge(self) -> None:
        """Forget the failures of rule 5 that last, or their ends would be sent."""
        lasting = set(map(identity_of, self._host.faults.reported))
        self._outages.incidents = [
            incident
            for incident in self._outages.incidents
            if incident.ended or identity_of(incident.problem) not in lasting
        ]

    def _observe_outage(self, problems: list[Problem]) -> None:
        self._observe(self._outages, problems)
        self._announce(self._outages)
        self._note_outages()

    def _note_outages(self) -> None:
        record = self._record_of(self._outages)
        self._host.disk.note(_OUTAGES, "", record if record.incidents else None)

    # -- both journals

    def _observe(self, journal: Journal, problems: Iterable[Problem], silent: Set[str] = frozenset()) -> None:
        now = self._host.now()
        journal.observe(problems, now, silent=silent, is_muted=self._is_muted, maintenance=self._maintenance)

    def _maintenance(self, problem: Problem) -> str:
        covering = maintenance_of(problem, self._accepted.in_force(self._host.now() - RECOVERY_S))
        return covering.object if covering else ""

    def _is_muted(self, problem: Problem) -> bool:
        if problem.code == UNDELIVERED.code:
            return True  # The news of a failed delivery could arrive only when it is outdated.
        acceptances = self._accepted.in_force(self._host.now())
        return bool(acceptance_of(problem, acceptances) or self._maintenance(problem))

    def _announce(self, journal: Journal) -> None:
        if self._receivers.url:
            journal.announce(self._host.now(), self._is_muted)
        else:
            journal.withdraw()

    def _record_of(self, journal: Journal) -> JournalRecord:
        return JournalRecord(
            host=self._host.name, incidents=journal.recorded(self._host.now()), news=tuple(journal.news)
        )

    async def _save(self, journal: Journal, key: str, items: Items) -> bool:
        """Write a journal if it differs. Return False if another host has written it since `items`."""
        value = encode(self._record_of(journal))
        if key in items and items[key].value == value:
            return True
        try:
            outcome = await self._store.commit([as_read(items, key)], [Put(key, value)])
        except StoreError:
            return True  # Rule 3. The next round writes it.
        return not isinstance(outcome, Conflict)
