"""Does a flow only what its table declares? Tests hold every flow of every app to it."""

from collections.abc import Iterable, Iterator

from plait.flows.flow import Flow
from plait.flows.pipeline import ASIDE, Table
from plait.flows.priority import MISS
from plait.flows.tables import DECLARATIONS, priorities_of
from plait.wire.openflow.decode import decode_instructions
from plait.wire.openflow.oxm import decode_match
from plait.wire.openflow.parsed import Action, ApplyActions, Clone, Ct, GotoTable, Resubmit


class Undeclared(ValueError):
    """A flow does what its table's declaration does not allow."""


def check(flow: Flow) -> None:
    """Raises `Undeclared` for a flow whose priority, match field or next table is not declared."""
    declaration = DECLARATIONS.get(flow.table)
    if declaration is None:
        raise Undeclared(f"{flow}: table {flow.table} is not declared")
    if flow.priority != MISS and not any(flow.priority in each.numbers for each in priorities_of(flow.table)):
        raise Undeclared(f"{flow}: {declaration.table.name} has no priority {flow.priority}")
    undeclared = decode_match(flow.match).keys() - declaration.matches.split()
    if undeclared:
        raise Undeclared(f"{flow}: {declaration.table.name} does not match {', '.join(sorted(undeclared))}")
    allowed = {*declaration.next_tables, *(back.table for back in declaration.returns)}
    for table in _leads_to(flow):
        is_for_all = flow.table < table and table in (Table.OBSERVE, *ASIDE)
        if table not in allowed and not is_for_all:
            raise Undeclared(f"{flow}: {declaration.table.name} does not lead to table {table}")


def _leads_to(flow: Flow) -> Iterator[int]:
    """The tables that a flow sends packets to, directly or through the connection tracker."""
    for part in decode_instructions(flow.instructions):
        if isinstance(part, GotoTable):
            yield part.table
        elif isinstance(part, ApplyActions):
            yield from _tables(part.actions)


def _tables(actions: Iterable[Action]) -> Iterator[int]:
    for action in actions:
        match action:
            case Ct(table=int(table)) | Resubmit(table=int(table)):
                yield table
            case Clone(inner):
                yield from _tables(inner)
