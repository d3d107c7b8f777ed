"""Read, plan, commit; and again after a conflict with another writer.

Rule 1: a request is carried out by one transaction, so that nothing is ever half done.
Rule 2: a plan compares every revision that it was made from; a conflict means to read again, never to go on.
"""

import random
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Generic, TypeVar

from plait.intent.commit import spares
from plait.intent.errors import Stale, TakenAsSpare
from plait.model.entities import Entity
from plait.runtime.retry import Retry
from plait.store.api import (
    ABSENT,
    Committed,
    Compare,
    Conflict,
    Delete,
    KeyAt,
    PrefixUnchanged,
    Put,
    Revision,
    Store,
    StoreDenied,
    Write,
)
from plait.store.keys import REPORTS
from plait.store.kinds import key_of, records_of
from plait.store.reads import portions, read_object

ATTEMPTS = 64
FIRST_PAUSE_S = 0.001
LONGEST_PAUSE_S = 0.1
COMMITS_IN_FLIGHT = 4
"""Parallel commits of one large request: enough to hide the round trip to a cluster's majority."""

R = TypeVar("R")
E = TypeVar("E", bound=Entity)
Failed = frozenset[str]
"""Keys and prefixes of the last attempt's compares that did not hold; empty at the first."""


@dataclass(frozen=True, slots=True)
class Plan(Generic[R]):
    """The compares and writes to commit, and the result to return afterwards. A compare may be repeated."""

    result: R
    compares: Sequence[Compare] = ()
    writes: Sequence[Write] = ()


async def carry_out(store: Store, make: Callable[[Failed], Awaitable[Plan[R]]], what: str) -> R:
    """Make plans until one is committed. Raises Stale after `ATTEMPTS` conflicts, and whatever `make` raises.

    The pause between attempts doubles and is random up to its bound, so that rivals do not meet again.
    """
    failed: Failed = frozenset()
    retry = Retry(lambda low, high: random.uniform(0, high), first_s=FIRST_PAUSE_S, last_s=LONGEST_PAUSE_S)
    for _ in range(ATTEMPTS):
        try:
            plan = await make(failed)
        except TakenAsSpare as error:
            if not await spares.recall(store, [error.claim]):
                raise
            failed = frozenset()
            continue
        outcome = await _commit(store, list(dict.fromkeys(plan.compares)), plan.writes)
        if not isinstance(outcome, Conflict):
            return plan.result
        failed = frozenset(subject(compare) for compare in outcome.failed)
        await retry.pause()
    raise Stale(f"{what}: other clients changed the same objects during {ATTEMPTS} attempts", "try again")


async def _commit(store: Store, compares: Sequence[Compare], writes: Sequence[Write]) -> Committed | Conflict:
    """Commit; a member leaves it to managers to remove hosts' reports (`cluster/etcd/reports.py`)."""
    try:
        return await store.commit(compares, writes)
    except StoreDenied:
        needed = [each for each in writes if not (isinstance(each, Delete) and each.key.startswith(REPORTS))]
        if len(needed) == len(writes):
            raise
    return await store.commit(compares, needed)


def subject(compare: Compare) -> str:
    """The key or prefix that a compare is about."""
    return compare.prefix if isinstance(compare, PrefixUnchanged) else compare.key


def born(records: Mapping[str, bytes]) -> tuple[list[Compare], list[Write]]:
    """Write records none of which may exist yet."""
    return [KeyAt(key, ABSENT) for key in records], [Put(key, value) for key, value in records.items()]


def changed(
    before: Mapping[str, bytes], after: Mapping[str, bytes], *, key: str, revision: Revision
) -> tuple[list[Compare], list[Write]]:
    """Replace the records of an object; `key` is its main record, read at `revision`.

    New keys must not exist yet. The others belong to the object, and its main record guards them.
    """
    compares: list[Compare] = [KeyAt(key, revision)]
    compares.extend(KeyAt(new, ABSENT) for new in after if new not in before)
    writes: list[Write] = [Put(each, value) for each, value in after.items() if before.get(each) != value]
    writes.extend(gone(set(before) - set(after)))
    return compares, writes


def updated(before: Entity, after: Entity, revision: Revision) -> tuple[list[Compare], list[Write]]:
    """Replace the records of an object whose own record was read at `revision`."""
    return changed(records_of(before), records_of(after), key=key_of(before), revision=revision)


def plan_creation(thing: E, *conditions: Compare, writes: Sequence[Write] = ()) -> Plan[E]:
    """Return the plan that writes the records of a new object, and further `writes`."""
    claims, own = born(records_of(thing))
    return Plan(thing, (*conditions, *claims), (*own, *writes))


def plan_change(
    before: E, after: E, revision: Revision, *conditions: Compare, writes: Sequence[Write] = ()
) -> Plan[E]:
    """Return the plan that replaces an object, which was read at `revision`, and makes further `writes`."""
    compares, own = updated(before, after, revision)
    return Plan(after, (*conditions, *compares), (*own, *writes))


def plan_deletion(thing: E, revision: Revision, *conditions: Compare) -> Plan[E]:
    """Return the plan that removes the records of an object, which was read at `revision`."""
    return Plan(thing, (KeyAt(key_of(thing), revision), *conditions), gone(records_of(thing)))


def gone(keys: Iterable[str]) -> list[Write]:
    """Return the deletions of these keys, whether they exist or not."""
    return [Delete(key) for key in sorted(keys)]


async def remove_object(store: Store, kind: type[E], key: str, what: str) -> E | None:
    """Remove the object at a key with all its records, and return it; None if there is none. Raises Stale."""

    async def make(failed: Failed) -> Plan[E | None]:
        thing, unchanged = await read_object(store, kind, key)
        return Plan(None) if thing is None else Plan(thing, [unchanged], gone(records_of(thing)))

    return await carry_out(store, make, what)


async def remove_all(store: Store, removed: Sequence[str], *compares: Compare) -> None:
    """Remove keys that nothing depends on any more, in as many commits as it takes, while `compares` hold."""
    for portion in portions(removed):
        await _commit(store, compares, gone(portion))


async def in_flight(
    parts: Iterable[R], commit: Callable[[R], Awaitable[object]], *, at_once: int = COMMITS_IN_FLIGHT
) -> None:
    """Commit the parts of a large request, several at a time. Raises a failure once all have ended."""
    import asyncio  # Listings import this module, and start faster without it.

    remaining = iter(parts)

    async def work() -> None:
        for part in remaining:
            await commit(part)

    for outcome in await asyncio.gather(*(work() for _ in range(at_once)), return_exceptions=True):
        if outcome is not None:
            raise outcome
