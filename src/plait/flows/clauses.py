"""Flows that are clauses of conjunctions: `conjunction` is their only action. See `lookup.py`.

One flow holds 4,080 clauses. More than CLAUSES_MAX are spread over several flows that match the same
packets: their matches differ in a bit of a register that is always zero.
"""

from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache

from plait.flows.registers import Register
from plait.wire.openflow.actions import apply, conjunction
from plait.wire.openflow.decode import decode_instructions
from plait.wire.openflow.parsed import ApplyActions, Conjunction

CLAUSES_MAX = 2000
SPARE_BITS = 8
_ROOM = 4080


def in_parts(conjunctions: Sequence[bytes]) -> tuple[bytes, ...]:
    """Return the instructions of as many flows as these clauses take."""
    starts = range(0, len(conjunctions), CLAUSES_MAX)
    return tuple(apply(*conjunctions[start : start + CLAUSES_MAX]) for start in starts)


def apart(parts: Iterable[bytes], spare: Register) -> Iterator[tuple[dict[str, tuple[int, int]], bytes]]:
    """Yield each part with the match that sets it apart from the others.

    The flow must not match on `spare` otherwise, a register whose highest SPARE_BITS are zero. Raises
    ValueError for more parts than these bits tell apart.
    """
    for part, instructions in enumerate(parts):
        if part > SPARE_BITS:
            raise ValueError(f"more than {part * CLAUSES_MAX} groups are named by rules of one rank")
        yield ({spare.field: (0, 1 << 32 - part)} if part else {}), instructions


@lru_cache(maxsize=100_000)
def clauses(instructions: bytes) -> tuple[Conjunction, ...]:
    """Return the clauses of a flow; most flows have none."""
    actions = [
        action
        for part in decode_instructions(instructions)
        if isinstance(part, ApplyActions)
        for action in part.actions
    ]
    return tuple(action for action in actions if isinstance(action, Conjunction))


def together(several: Iterable[bytes]) -> bytes | None:
    """Return the instructions of one flow with all these clauses; None if one of the flows has no clause, or
    if all clauses are too many for one flow."""
    all_of_them: set[tuple[int, int, int]] = set()
    for instructions in several:
        found = clauses(instructions)
        if not found:
            return None
        all_of_them.update((each.number, each.clause, each.n_clauses) for each in found)
    if len(all_of_them) > _ROOM:
        return None
    return apply(*(conjunction(*each) for each in sorted(all_of_them)))
