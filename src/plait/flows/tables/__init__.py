"""The declarations of all tables, with one module for each stage of the pipeline.

A table declares its purpose, its match fields, its next tables, and the priorities of the core's apps
(`flows/priority.py`). A feature declares its own priorities in the `priorities.py` of its folder.
docs/design/pipeline.md shows them together.
"""

from collections.abc import Iterator
from functools import cache
from types import ModuleType
from typing import Final

from plait.features import PRIORITIES, Hook
from plait.flows.priority import Priorities, Priority, PriorityRange, TableDeclaration
from plait.flows.tables import (
    admission,
    dnat,
    egress_rules,
    feature_tables,
    ingress_rules,
    load_balancer,
    local_replies,
    observation,
    output,
    routing,
    snat,
    switching,
)

STAGES: Final = (
    *(admission, local_replies, load_balancer, egress_rules, routing, snat, dnat, switching),
    *(ingress_rules, output, feature_tables, observation),
)
"""The modules of the stages, in the order in which a packet meets them."""

FEATURE_PRIORITIES: Final[Hook[tuple[type[Priorities], ...]]] = Hook(PRIORITIES)


def tables_of(stage: ModuleType) -> list[type[TableDeclaration]]:
    """Return the tables that the module of a stage declares, in its order."""
    classes = (value for value in vars(stage).values() if isinstance(value, type))
    return [table for table in classes if TableDeclaration in table.__bases__]


DECLARATIONS: Final[dict[int, type[TableDeclaration]]] = {
    declaration.table: declaration for stage in STAGES for declaration in tables_of(stage)
}


def classes_of(table: int) -> Iterator[type[Priorities]]:
    """Yield the classes that declare the priorities of a table: its own, and then those of the features."""
    yield DECLARATIONS[table]
    yield from (added for feature in FEATURE_PRIORITIES for added in feature if added.table == table)


@cache
def priorities_of(table: int) -> tuple[Priority | PriorityRange, ...]:
    """Return all priorities of a table, those of the features included."""
    return tuple(priority for declaring in classes_of(table) for priority in declaring.declared)
