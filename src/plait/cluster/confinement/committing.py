"""A manager commits for a confined host.

Rule 1: the commit also compares all that its check depends on, and updates the host's `Confinement`.
Rule 2: an outdated commit gets a conflict and no refusal, because an honest host then plans it again.
"""

import asyncio
import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence, Sized

import structlog

from plait.cluster.confinement import checking
from plait.cluster.confinement.commit import Commit
from plait.cluster.confinement.reading import Reading
from plait.cluster.confinement.rights import confinement_writes, rights_of
from plait.intent.errors import NotGranted
from plait.model.checks import Invalid
from plait.model.cluster.membership import Admission
from plait.model.codec import encode
from plait.model.entities import ProblemReport
from plait.model.health import fault_kinds
from plait.store import keys
from plait.store.api import (
    FENCE_OPS,
    MAX_COMMIT_OPS,
    Committed,
    Compare,
    Conflict,
    Delete,
    Put,
    Store,
    StoreUnavailable,
    Write,
)
from plait.store.reads import portions

log = structlog.get_logger("plait.manager")

REPORT_TTL_S = 3600.0
_REPORT_EVERY_S = 10.0
_ATTEMPTS = 8


def report_key(host: str) -> str:
    return keys.problems(f"confined/{host}")


class Committer:
    """Takes one commit of each host at a time, which bounds the work that a host can cause."""

    def __init__(self) -> None:
        self._turns = defaultdict[str, asyncio.Lock](asyncio.Lock)
        self._next_report: dict[str, float] = {}

    async def commit(
        self,
        store: Store,
        host: str,
        compares: Sequence[Compare],
        changes: Mapping[str, bytes | None],
        *,
        authenticate: Callable[[Admission], None] = lambda member: None,
    ) -> Committed | Conflict | None:
        """Return None unless the host is a confined member. Raises NotGranted, Invalid, StoreError.

        `authenticate` raises if the client is not that member.
        """
        _check_size(compares, changes)
        async with self._turns[host]:
            for _ in range(_ATTEMPTS):
                before = Reading(store)
                await before.load([*changes, keys.admitted(host), keys.confined(host), keys.SEALED])
                member = await before.find(Admission, keys.admitted(host))
                if member is None or not member.is_confined:
                    return None
                authenticate(member)
                try:
                    writes = await _checked_writes(before, member, changes)
                except NotGranted as refusal:
                    if not (failed := await _failing(store, [*compares, *before.compares.values()])):
                        await self._report(store, host, refusal)
                        raise
                else:
                    guards = list(dict.fromkeys((*compares, *before.compares.values())))
                    _check_size(guards, writes)
                    if isinstance(outcome := await store.commit(guards, writes), Committed):
                        return outcome
                    failed = list(outcome.failed)
                if of_host := tuple(compare for compare in compares if compare in failed):
                    return Conflict(of_host)
        raise StoreUnavailable("other clients keep changing the same objects", "try again")

    async def _report(self, store: Store, host: str, refusal: NotGranted) -> None:
        if time.monotonic() < self._next_report.get(host, 0.0):
            return
        self._next_report[host] = time.monotonic() + _REPORT_EVERY_S
        problem = fault_kinds.CONFINED_WRITE.quoting(refusal).of("confinement", host)
        report = encode(ProblemReport(reporter="manager", problems=(problem,)))
        if await Reading(store).peek(report_key(host)) != report:
            log.info("refused a commit", host=host, why=refusal.problem)
            await store.commit([], [Put(report_key(host), report, await store.grant(REPORT_TTL_S))])


async def _checked_writes(
    before: Reading, member: Admission, changes: Mapping[str, bytes | None]
) -> list[Write]:
    if seal := await before.value(keys.SEALED):
        raise StoreUnavailable(seal.decode(errors="replace"))
    rights = await rights_of(before, member.host, member.grants or ())
    try:
        after = before.after(checking.canonical(changes))
        commit = Commit(member.host, rights, before, after)
        commit.require(not member.is_read_only, "write, because it has exceeded its quota")
        await checking.check(commit)
    except (Invalid, ValueError) as error:
        raise NotGranted(
            f"the confined host {member.host} has sent an invalid record ({str(error)[:200]!r})",
            "give it the managers' version of Plait",
        ) from None
    own = (Delete(key) if value is None else Put(key, value) for key, value in after.changes.items())
    return [*own, *await confinement_writes(after, member.host)]


async def _failing(store: Store, compares: Sequence[Compare]) -> list[Compare]:
    outcomes = [await store.commit(portion, []) for portion in portions(list(dict.fromkeys(compares)))]
    return [compare for outcome in outcomes if isinstance(outcome, Conflict) for compare in outcome.failed]


def _check_size(*parts: Sized) -> None:
    """An agent that has joined several commits then sends each alone."""
    if max(map(len, parts)) > MAX_COMMIT_OPS + FENCE_OPS:
        raise NotGranted("the change is too large for a confined host", "make it in smaller steps")
