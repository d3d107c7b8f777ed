"""Declared priorities: the only places in a table that an app can give to a flow.

    class ExitTable(TableDeclaration, table=Table.EXIT):
        OVERSIZE = Priority(300)

    yield ExitTable.OVERSIZE.flow(match(...), instructions)

Rule 1: a class lists its priorities from the highest to the lowest, and a range at its lowest number. The
docstring of each says which packets it takes and what happens to them, and `make docs` prints it
(docs/design/pipeline.md).
Rule 2: each kind of flow has a name of its own. Two kinds may share a number only if no packet can match
both, because OpenFlow does not define which of them would apply.
"""

from typing import ClassVar, Final, NamedTuple

from plait.flows.flow import Flow, flow_key
from plait.flows.pipeline import Table

MISS: Final = 0
"""The priority of a table's miss flow, which `apps/switch.py` installs."""

EXPIRED_FRAGMENTS: Final = 65000
"""The highest priority, which every table behind conntrack needs (`apps/tracking.py`)."""


class Priority:
    """One priority of a table. `reason`: the explanation that traces give if such a flow drops a packet."""

    __slots__ = ("_prefix", "name", "number", "reason", "table")

    def __init__(self, number: int, *, reason: str = "") -> None:
        self.number = number
        self.reason = reason

    def bind(self, table: Table, name: str) -> "Priority":
        """Record the table and the name that the declaring class gives to this priority."""
        self.table, self.name = table, name
        self._prefix = flow_key(table, self.number, b"")
        return self

    @property
    def numbers(self) -> range:
        return range(self.number, self.number + 1)

    def key(self, match: bytes) -> bytes:
        """Return the identity of the flow with this priority and `match`."""
        return self._prefix + match

    def flow(self, match: bytes, instructions: bytes) -> Flow:
        """Return a flow with this priority; empty `instructions` drop the packet."""
        return Flow(self._prefix + match, instructions)


class PriorityRange:
    """Consecutive priorities of a table, of which an app computes one, as from the length of a prefix."""

    __slots__ = ("_members", "name", "numbers", "table")

    def __init__(self, lowest: int, highest: int) -> None:
        self.numbers = range(lowest, highest + 1)
        self._members: dict[int, Priority] = {}

    def bind(self, table: Table, name: str) -> "PriorityRange":
        """Record the table and the name that the declaring class gives to this range."""
        self.table, self.name = table, name
        return self

    def at(self, offset: int) -> Priority:
        """Return the priority `offset` above the lowest. Raises ValueError for one outside the range."""
        if (member := self._members.get(offset)) is None:
            if not 0 <= offset < len(self.numbers):
                raise ValueError(f"{self.name} of {self.table.name} has no priority at offset {offset}")
            member = self._members[offset] = Priority(self.numbers[offset]).bind(self.table, self.name)
        return member


def expired_fragment() -> Priority:
    """Return a table's priority for the drop of expired fragments."""
    return Priority(EXPIRED_FRAGMENTS, reason="it is a fragment whose datagram never came together")


class Priorities:
    """Some priorities of one table, as attributes. A feature derives its own from this class."""

    table: ClassVar[Table]
    declared: ClassVar[tuple[Priority | PriorityRange, ...]]

    def __init_subclass__(cls, table: Table | None = None) -> None:
        if table is not None:
            cls.table = table
            cls.declared = tuple(
                attribute.bind(table, name)
                for name, attribute in vars(cls).items()
                if isinstance(attribute, Priority | PriorityRange)
            )


class Return(NamedTuple):
    """A jump to the same or an earlier table. `text` says which packets take it, and why they can't loop."""

    table: Table
    text: str


class TableDeclaration(Priorities):
    """A table and the priorities of the core's apps there. The docstring of a subclass states its purpose."""

    matches: ClassVar[str]
    """The fields that its flows may match, separated by spaces."""
    next_tables: ClassVar[tuple[Table, ...]] = ()
    """The later tables that its flows may send a packet to."""
    returns: ClassVar[tuple[Return, ...]] = ()
    """The same or earlier tables that they may send a packet to."""
    miss: ClassVar[str]
    """The fate of a packet that matches no flow. After "drop: " follows the explanation in traces."""
