"""Lost changes of policy, as lasting problems in the store that lacks them.

Rule 1: a host reports them before it sets its copy of the former store aside, so a crash loses no report.
Rule 2: a report ends when an operator accepts it, or repeats the change. Its key stays, so that a host which
comes later from the same store does not report it again.
"""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from plait.cluster.recovery.history import History, history_of, lost_changes
from plait.cluster.recovery.policy import Policy, digest
from plait.cluster.recovery.standby import Copy
from plait.model.checks import Invalid
from plait.model.codec import decode, encode
from plait.model.entities import Problem, ProblemReport
from plait.model.health import fault_kinds
from plait.store import keys
from plait.store.api import ABSENT, KeyAt, Put, Store
from plait.store.moving.records import commits

_REPORTER = "recovery"


def reports(former: Copy, present: History, file: Path) -> dict[str, Problem]:
    """Return by key what a store lacks of a copy, including the open reports in it. `file` will keep it."""
    ours = history_of(former)
    if not ours.term.is_rival_of(present.term):
        return {}
    problems = dict(_open_reports(former.membership))
    for change in lost_changes(ours, former.origin, present):
        fault = fault_kinds.LOST_CHANGE(
            title=change.title, action=change.action, host=former.origin.host, file=file
        )
        key = keys.loss(former.store or "unknown", digest([change.title, change.digest]))
        problems[key] = fault.of("lost change", "")
    return {
        key: problem for key, problem in problems.items() if not _is_repeated(key, problem, present.policy)
    }


async def report(store: Store, problems: Mapping[str, Problem]) -> None:
    """Write the reports that the store has never had. Raises StoreError."""
    for key, problem in problems.items():
        value = encode(ProblemReport(reporter=_REPORTER, problems=(problem,)))
        await store.commit([KeyAt(key, ABSENT)], [Put(key, value)])


async def accept(store: Store) -> list[Problem]:
    """End all open reports, and return them. Raises StoreError."""
    items = (await store.snapshot(keys.LOSSES)).items
    problems = dict(_open_reports({key: item.value for key, item in items.items()}))
    await _end(store, problems)
    return list(problems.values())


async def end_repeated(store: Store, records: Mapping[str, bytes], policy: Policy) -> None:
    """End the reports among `records` whose changes `policy` has. Raises StoreError."""
    await _end(store, (key for key, problem in _open_reports(records) if _is_repeated(key, problem, policy)))


def summary(problem: Problem) -> str:
    """Return the beginning of a report, like "rule db/web was deleted"."""
    return problem.text.partition(" in a former store")[0]


def _is_repeated(key: str, problem: Problem, policy: Policy) -> bool:
    return key.endswith(digest([problem.subject, policy.get(problem.subject, "")]))


def _open_reports(records: Mapping[str, bytes]) -> Iterator[tuple[str, Problem]]:
    for key, value in records.items():
        if key.startswith(keys.LOSSES):
            with suppress(Invalid):  # `plait status` shows an unreadable report.
                yield from ((key, problem) for problem in decode(ProblemReport, value).problems)


async def _end(store: Store, ended: Iterable[str]) -> None:
    for writes in commits(Put(key, encode(ProblemReport(reporter=_REPORTER))) for key in ended):
        await store.commit([], writes)
