"""Compacting etcd's history, which etcd by default keeps for ever.

The agents of a cluster share the work, without a leader. Every step one of them, whichever comes first, adds
the store's revision to a record, and compacts to the revision that was added an hour ago.

Rule 1: no clocks are compared. An agent takes a turn after it has seen the record unchanged for a step.
Rule 2: a turn is a compare-and-swap of the record, so two agents can't take the same one.
Rule 3: history that fills the database is compacted up to the last turn, however young it is.
Rule 4: where something else compacts (etcd's --auto-compaction-retention, another program), agents leave it
to that, and check again after half a day.
Rule 5: a store without writes gets no turns either.
Rule 6: a host that may not read the record takes no turns. In a `plait cluster` none may, and etcd compacts.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable

import msgspec
import structlog

from plait.store.api import (
    ABSENT,
    Committed,
    Driver,
    KeyAt,
    Put,
    Revision,
    StoreDenied,
    StoreError,
    StoreUnavailable,
)
from plait.store.reads import COMPACTION_TURNS

log = structlog.get_logger("plait.store")

RECORD = COMPACTION_TURNS

STEPS = 30
_LEFT_TO_OTHERS = 12 * STEPS
_LONGEST_STEP = 1.25
"""Agents check after one to this many steps, so that they don't all check at once."""


class CompactionTurns(msgspec.Struct, frozen=True):
    """The record by which agents share the compaction.

    `revisions`: the store's at the last turns, each a step or more after the one before. `kept_from`: no
    agent has compacted beyond this revision. If it is gone, something else compacts. `left_to_others`: for
    how many turns agents compact nothing.
    """

    revisions: tuple[int, ...] = ()
    kept_from: int = 0
    left_to_others: int = 0

    def is_idle(self, now: int) -> bool:
        """Whether nothing but this record was written for as long as history is kept."""
        return len(self.revisions) > STEPS and now - self.revisions[0] <= len(self.revisions)


def take_turn(
    turns: CompactionTurns, now: int, *, is_gone: bool, is_crowded: bool
) -> tuple[CompactionTurns, int | None]:
    """Return the record after a turn at revision `now`, and the revision to compact to, if any.

    `is_gone`: whether `turns.kept_from` was compacted; `is_crowded`: whether the database is filling up.
    """
    revisions = (*turns.revisions, now)[-STEPS - 1 :]
    if not turns.revisions:
        return CompactionTurns(revisions, kept_from=now), None
    if is_gone:
        return CompactionTurns(revisions, kept_from=now, left_to_others=_LEFT_TO_OTHERS), None
    up_to = turns.revisions[-1] if is_crowded else revisions[0] if len(revisions) > STEPS else 0
    if turns.left_to_others and not is_crowded:
        return CompactionTurns(revisions, turns.kept_from, turns.left_to_others - 1), None
    if up_to <= turns.kept_from:
        return CompactionTurns(revisions, turns.kept_from), None
    return CompactionTurns(revisions, kept_from=up_to), up_to


class Compaction:
    """One agent's part: `is_gone`: whether a revision was compacted; `is_crowded`: see `take_turn`."""

    def __init__(
        self,
        store: Driver,
        *,
        is_gone: Callable[[Revision], Awaitable[bool]],
        is_crowded: Callable[[], Awaitable[bool]],
        history_s: float,
    ) -> None:
        self._store = store
        self._is_gone = is_gone
        self._is_crowded = is_crowded
        self._step_s = history_s / STEPS
        self._seen: Revision | None = None
        self._has_complained = False

    async def run(self) -> None:
        """Take turns at compacting, for ever."""
        while True:
            await asyncio.sleep(self._step_s * random.uniform(1, _LONGEST_STEP))
            try:
                await self._take_turn()
            except StoreUnavailable as error:
                log.debug("history can't be compacted now", reason=str(error))
            except StoreError as error:
                # With users, newer servers let only administrators compact.
                if not self._has_complained:
                    log.warning(
                        "history of the store can't be compacted, it grows",
                        reason=str(error),
                        way_out="start etcd with --auto-compaction-retention=1h",
                    )
                self._has_complained = True

    async def _take_turn(self) -> None:
        try:
            found = await self._store.get([RECORD])
        except StoreDenied:
            return
        item = found.items.get(RECORD)
        written = ABSENT if item is None else item.revision
        if written != self._seen:
            self._seen = written
            return
        turns = CompactionTurns() if item is None else _decode(item.value, found.revision)
        if turns.is_idle(found.revision):
            return
        after, up_to = take_turn(
            turns,
            found.revision,
            is_gone=bool(turns.revisions) and await self._is_gone(Revision(turns.kept_from)),
            is_crowded=await self._is_crowded(),
        )
        outcome = await self._store.commit(
            [KeyAt(RECORD, written)], [Put(RECORD, msgspec.json.encode(after))]
        )
        if isinstance(outcome, Committed):
            self._seen = outcome.revision
            if up_to is not None:
                await self._store.compact(Revision(up_to))
                log.debug("history compacted", up_to=up_to)


def _decode(value: bytes, now: Revision) -> CompactionTurns:
    """The record; an empty one if it can't be read, or names revisions that a restored store never had."""
    try:
        turns = msgspec.json.decode(value, type=CompactionTurns)
    except msgspec.MsgspecError:
        return CompactionTurns()
    return turns if max((turns.kept_from, *turns.revisions)) <= now else CompactionTurns()
