"""Agents take turns to compact etcd's history: a shared record decides when, and up to which revision."""

import itertools

from plait.store.etcd.compaction import STEPS, CompactionTurns, take_turn


def after(
    count: int, *, written: int = 100, is_gone: bool = False
) -> tuple[CompactionTurns, list[int | None]]:
    """The record after `count` turns, `written` revisions apart, and how far each compacted."""
    turns, compacted = CompactionTurns(), []
    for number in range(1, count + 1):
        turns, up_to = take_turn(turns, number * written, is_gone=is_gone, is_crowded=False)
        compacted.append(up_to)
    return turns, compacted


def test_history_is_compacted_once_it_is_as_old_as_all_steps():
    _, compacted = after(STEPS + 4)
    # The first revision that was noted stays, to show whether something else compacts.
    assert compacted == [None] * (STEPS + 1) + [200, 300, 400]


def test_history_that_fills_the_database_is_compacted_to_the_last_turn():
    turns, _ = after(3)
    turns, up_to = take_turn(turns, 400, is_gone=False, is_crowded=True)
    assert up_to == 300
    assert take_turn(turns, 450, is_gone=False, is_crowded=True)[1] == 400


def test_agents_leave_compaction_to_others_for_half_a_day():
    turns, _ = after(STEPS + 4)
    turns, up_to = take_turn(turns, 10_000, is_gone=True, is_crowded=False)
    assert up_to is None
    for number in itertools.count(1):
        turns, up_to = take_turn(turns, 10_000 + number * 100, is_gone=False, is_crowded=False)
        if up_to is not None:
            break
    assert number == 12 * STEPS + 1
    assert up_to == 10_000 + (number - STEPS) * 100


def test_a_store_that_only_turns_are_written_to_gets_no_more_of_them():
    turns, _ = after(STEPS + 1, written=1)
    assert turns.is_idle(now=STEPS + 2)
    assert not turns.is_idle(now=STEPS + 3)
    assert not after(STEPS, written=1)[0].is_idle(now=STEPS + 1)


def test_the_record_does_not_grow():
    assert len(after(10 * STEPS)[0].revisions) == STEPS + 1
