"""The task of the few hosts that watch the cluster: it keeps the journals current, round by round.

Rule 1: the host that the stored journal names judges the verdict. When its agent is gone, another watcher
takes the journal by a compare-and-swap, and so knows which messages were sent.
Rule 2: an outage of the store is one problem, in a journal on the disk of the host that reports it.
Rule 3: a store that refuses writes, such as a full one, stops no message.
Rule 4: without a URL, only a change starts a round.
"""

import asyncio
import time
from collections.abc import Callable, Collection
from contextlib import aclosing, suppress
from dataclasses import dataclass

from plait.agent.faults import Faults
from plait.agent.replica.records import ReplicaRecords
from plait.diagnose.agent_view import CLUSTER_RECOVERY, RECOVERY
from plait.diagnose.status import overview
from plait.features.alerts import webhook
from plait.features.alerts.delivery import Delivery, Send
from plait.features.alerts.faults import NO_VERDICT, STORE_UNREACHABLE, UNDELIVERED
from plait.features.alerts.journal import Journal
from plait.features.alerts.model import JournalRecord, Receivers
from plait.features.alerts.records import JOURNAL, outages_key
from plait.intent.errors import some
from plait.model.accepted_problems import AcceptedProblems, acceptance_of
from plait.model.checks import Invalid
from plait.model.codec import encode
from plait.model.entities import Problem
from plait.model.messages import Message
from plait.store import keys
from plait.store.api import ABSENT, Conflict, Put, Revision, Store, StoreDenied, StoreError
from plait.store.reads import Items, as_read, below, read_item, readable
from plait.tasks import until_one_ends, wait_at_most

ROUND_S = 5.0
"""The shortest pause between two rounds."""
IDLE_S = 30.0
"""The longest one while a URL is set, because acceptances and certificates expire without a change."""
REST_PER_CPU_S = 20
STORE_TIMEOUT_S = 10.0
_OUTAGES = "outages of the store"
"""The topic of a note."""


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
    now: Callable[[], float] = time.time
    send: Send = webhook.send


class Watcher:
    """Watches the cluster from `host`, for one setting of the `receivers`."""

    def __init__(self, host: WatchingHost, receivers: Receivers) -> None:
        self._host, self._store, self._receivers = host, host.store, receivers
        self._delivery = Delivery(host.name, receivers, host.faults, host.send)
        noted = host.disk.notes(_OUTAGES, JournalRecord).get("", JournalRecord())
        self._outages = Journal(noted.incidents)
        self._journal = Journal()
        """Empty unless this host judges."""
        self._is_judge = False
        self._loaded_at = ABSENT
        self._accepted = AcceptedProblems()

    async def run(self) -> None:
        """Run until cancelled."""
        await until_one_ends(
            self._repeat(), self._delivery.run((self._outages, self._journal), self._on_sent)
        )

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
                stored = await self._store.get([JOURNAL, own_key, keys.ACCEPTED_PROBLEMS])
            accepted = readable(AcceptedProblems, below(stored.items, keys.ACCEPTED_PROBLEMS))
            self._accepted = next(accepted, AcceptedProblems())
            await self._keep_journal(stored.items)
        except (StoreError, TimeoutError) as error:
            is_on_duty = self._outages.has_open or self._host.reports_outages()
            self._observe_outage([self._outage(error)] if is_on_duty else [])
            # The heartbeat of a removed host would hide the death of its former cluster.
            self._delivery.after_round(is_on_duty=is_on_duty and not isinstance(error, StoreDenied))
            return None
        self._observe_outage([])
        self._delivery.after_round(is_on_duty=self._is_judge)
        if self._outages.recorded(self._host.now()):
            await self._save(self._outages, own_key, stored.items)
        return stored.revision

    # -- the verdict

    async def _keep_journal(self, items: Items) -> None:
        """Apply rule 1. Raises StoreError."""
        record = next(readable(JournalRecord, below(items, JOURNAL)), JournalRecord())
        if not self._host.may_judge(self._host.name) or await self._is_other_judge(record.host):
            self._resign()
            return
        # The journal in memory is ahead of the stored one, unless another host has written that since.
        revision = as_read(items, JOURNAL).revision
        if not self._is_judge or (record.host not in ("", self._host.name) and revision != self._loaded_at):
            self._journal.incidents = list(record.incidents)
            self._is_judge, self._loaded_at = True, revision
        await self._observe_verdict()
        self._announce(self._journal)
        if not await self._save(self._journal, JOURNAL, items):
            self._resign()

    async def _is_other_judge(self, host: str) -> bool:
        if host == self._host.name or not self._host.may_judge(host):
            return False
        return await read_item(self._store, keys.health(host)) is not None

    def _resign(self) -> None:
        self._is_judge = False
        self._journal.incidents = []

    async def _observe_verdict(self) -> None:
        try:
            seen = await overview(self._store)
        except Invalid as error:
            lasting = [incident.problem for incident in self._journal.incidents if incident.ended is None]
            self._journal.observe(
                [NO_VERDICT(error=error).of("cluster", ""), *lasting],
                self._host.now(),
                is_muted=self._is_muted,
            )
            return
        states = [host.state for host in seen.hosts]
        silent = {state.host.name for state in states if state.health is None or state.lost_by}
        self._journal.observe(seen.present, self._host.now(), silent=silent, is_muted=self._is_muted)

    # -- outages

    def _outage(self, error: Exception) -> Problem:
        message = Message.quoting(error)
        details = f" ({message.problem or 'it gives no answer'})"
        remedy = message.remedy or RECOVERY
        if silent := sorted(self._host.silent_hosts()):
            details = f", and has lost contact with {some('host', silent)}"
            remedy = CLUSTER_RECOVERY if self._host.is_cluster else RECOVERY
        return STORE_UNREACHABLE(host=self._host.name, details=details, remedy=remedy).of("store", "")

    def _observe_outage(self, problems: list[Problem]) -> None:
        self._outages.observe(problems, self._host.now())
        self._announce(self._outages)
        self._note_outages()

    def _note_outages(self) -> None:
        record = self._record_of(self._outages)
        self._host.disk.note(_OUTAGES, "", record if record.incidents else None)

    # -- both journals

    def _is_muted(self, problem: Problem) -> bool:
        acceptances = self._accepted.in_force(self._host.now())
        # The news of a failed delivery could arrive only when it is outdated.
        return problem.code == UNDELIVERED.code or acceptance_of(problem, acceptances) is not None

    def _announce(self, journal: Journal) -> None:
        if self._receivers.url:
            journal.announce(self._host.now(), self._is_muted)
        else:
            journal.withdraw()

    def _record_of(self, journal: Journal) -> JournalRecord:
        return JournalRecord(host=self._host.name, incidents=journal.recorded(self._host.now()))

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
