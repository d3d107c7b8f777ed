"""Splitting and merging of the flows of conjunctive matches, whose only actions are `conjunction` clauses.

One flow holds at most 4,080 clauses. More than CLAUSES_MAX clauses are spread over several flows that match
the same packets: their matches differ in a bit of a register that is always zero. `lookup.py` evaluates
conjunctions.
"""

from collections.abc import Iterable, Iterator, Sequence

from plait.flows.registers import Register
from plait.model.recent import memo
from plait.wire.openflow.actions import apply, conjunction
from plait.wire.openflow.decode import decode_instructions
from plait.wire.openflow.parsed import ApplyActions, Conjunction

CLAUSES_MAX = 2000
SPARE_BITS = 8
_FLOW_CAPACITY = 4080


def split_clauses(conjunctions: Sequence[bytes]) -> tuple[bytes, ...]:
    """Return the instructions of one flow for each batch of at most CLAUSES_MAX `conjunction` actions."""
    starts = range(0, len(conjunctions), CLAUSES_MAX)
    return tuple(apply(*conjunctions[start : start + CLAUSES_MAX]) for start in starts)


def with_distinct_matches(
    parts: Iterable[bytes], spare: Register
) -> Iterator[tuple[dict[str, tuple[int, int]], bytes]]:
    """Yield each batch of conjunction clauses with extra match fields that make its flow distinct.

    Each batch after the first matches a different high bit of `spare` as zero, so all flows match the same
    packets. The highest SPARE_BITS of that register must always be zero, and the flow must not otherwise
    match on it. Raises ValueError for more batches than these bits can distinguish.
    """
    for part, instructions in enumerate(parts):
        if part > SPARE_BITS:
            raise ValueError(f"more than {part * CLAUSES_MAX} groups are named by rules of one rank")
        yield ({spare.field: (0, 1 << 32 - part)} if part else {}), instructions


@memo(100_000)
def clauses(instructions: bytes) -> tuple[Conjunction, ...]:
    """Return the `conjunction` actions in a flow's encoded instructions; most flows have none."""
    actions = [
        action
        for part in decode_instructions(instructions)
        if isinstance(part, ApplyActions)
        for action in part.actions
    ]
    return tuple(action for action in actions if isinstance(action, Conjunction))


def merge_clauses(flow_instructions: Iterable[bytes]) -> bytes | None:
    """Return the instructions of one flow that has the `conjunction` actions of several flows.

    Return None if one of the flows has no such action, or if the actions are too many for one flow.
    """
    merged: set[tuple[int, int, int]] = set()
    for instructions in flow_instructions:
        flow_clauses = clauses(instructions)
        if not flow_clauses:
            return None
        merged.update((clause.number, clause.clause, clause.n_clauses) for clause in flow_clauses)
    if len(merged) > _FLOW_CAPACITY:
        return None
    return apply(*(conjunction(*clause) for clause in sorted(merged)))
