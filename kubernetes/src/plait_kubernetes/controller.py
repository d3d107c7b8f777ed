"""The controller: one of its replicas is elected, and makes the store equal to Kubernetes after each change.

Rule 1: the election is in the store, because its claim can fence the writes there.
Rule 2: a leader resigns when it loses the API server or the store, and the next one reads both anew. So no
leader acts on an old copy, and `plait status` reports the time without one.
"""

import asyncio
from functools import partial

import structlog

from plait.intent import Intent, IntentError, Stale
from plait.model.codec import encode
from plait.model.entities import Network, Problem, ProblemReport
from plait.model.health.faults import first_problems
from plait.model.messages import abridged
from plait.runtime.retry import Retry
from plait.runtime.tasks import until_one_ends, wait_at_most
from plait.store import keys
from plait.store.api import Delete, Put, StoreError
from plait.store.election import Election, Term
from plait_kubernetes.api import Api, ApiFailed, Watches
from plait_kubernetes.mirror import PREFIXES, LeaderStore, Mirror
from plait_kubernetes.network import NETWORK, reporter
from plait_kubernetes.objects import KINDS, MAX_TEXT, Refusal
from plait_kubernetes.sync.pods import sync_pods
from plait_kubernetes.sync.ranges import add_ranges, remove_ranges
from plait_kubernetes.sync.round import Round
from plait_kubernetes.sync.services import sync_services
from plait_kubernetes.sync.subports import announce_subports, create_subports

log = structlog.get_logger("plait.kubernetes")

RETRY_REFUSED_S = 10.0
"""The cause of a refusal may end without a change of any record that the mirror has."""
MAX_PROBLEMS = 100


async def run(api: Api, intent: Intent) -> None:
    """Take part in the election, and lead when elected; for ever."""
    election = Election(intent.store, reporter(intent.project))
    async for retry in Retry(last_s=2):
        try:
            await api.probe()
            if not any(each.name == NETWORK for each in await intent.networks.list()):
                raise _no_network(intent)
            await election.lead(partial(_lead, api, intent, retry))
        except (ApiFailed, StoreError, IntentError) as error:
            if retry.is_new(str(error)):
                log.warning("controller can't lead, trying again", reason=str(error))


async def sync(round: Round) -> None:
    """Make the store equal to the cluster. Pods come before Services, because closing must not wait."""
    await create_subports(round)
    await sync_pods(round)
    await announce_subports(round)
    await add_ranges(round)
    await sync_services(round)
    await remove_ranges(round)


async def _lead(api: Api, intent: Intent, retry: Retry, term: Term) -> None:
    log.info("this controller is the leader")
    wake = asyncio.Event()
    watches, mirror = Watches(api, wake), Mirror(intent.store, intent.project, wake)
    intent = intent.on(LeaderStore(intent.store, term.fence, mirror))
    reports = _Reports(api, intent, term)

    async def keep_equal() -> None:
        while True:
            await wait_at_most(wake, RETRY_REFUSED_S if reports.has_faults else None)
            wake.clear()
            if (cluster := watches.cluster()) is None or not mirror.is_complete:
                continue
            if (
                network := next((each for each in mirror.all(Network) if each.name == NETWORK), None)
            ) is None:
                raise _no_network(intent)
            round = Round(api, cluster, intent, mirror, network)
            try:
                await sync(round)
            except Stale:
                wake.set()
                continue
            await reports.replace(set(round.refusals))
            retry.succeeded()

    await until_one_ends(keep_equal(), *map(watches.follow, KINDS), *map(mirror.follow, PREFIXES))


def _no_network(intent: Intent) -> IntentError:
    problem = f"project {intent.project!r} has no network {NETWORK!r}"
    return IntentError(problem, "run 'plait-kubernetes node' on a node")


class _Reports:
    """A leader's refusals: an Event for each new one, and all of them in `plait status`."""

    def __init__(self, api: Api, intent: Intent, term: Term) -> None:
        self._api, self._intent, self._term = api, intent, term
        self._reported: set[Refusal] = set()

    @property
    def has_faults(self) -> bool:
        return any(not each.is_warning for each in self._reported)

    async def replace(self, refusals: set[Refusal]) -> None:
        if refusals == self._reported:
            return
        project = self._intent.project
        gravest = sorted(refusals, key=lambda each: (each.is_warning, each))
        problems = tuple(
            Problem(
                kind="kubernetes",
                name=str(about),
                project=project,
                text=abridged(text, MAX_TEXT),
                is_warning=is_warning,
            )
            for about, text, is_warning in gravest
        )
        problems = first_problems(problems, MAX_PROBLEMS)
        key, report = (
            keys.problems(f"{reporter(project)}/refusals"),
            ProblemReport(reporter="kubernetes", problems=problems),
        )
        await self._intent.store.commit(
            (), [Put(key, encode(report), self._term.lease) if problems else Delete(key)]
        )
        for refusal in sorted(refusals - self._reported):
            log.info("object can't be applied", object=str(refusal.subject), reason=refusal.text)
            try:
                await self._api.report(refusal)
            except ApiFailed as error:  # A namespace that is being deleted takes no Events.
                log.info("Event can't be created", reason=str(error))
        self._reported = refusals
