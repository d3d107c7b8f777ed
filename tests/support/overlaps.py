"""A flow table that fails a test if a packet matches two flows of one priority with different actions.

OpenFlow does not define which of them applies (OpenFlow 1.4, section 5.3). The simulator picks one, and a
real switch may pick the other. The clauses of conjunctions are exempt, because they overlap by design.
"""

from collections.abc import Iterator, Mapping

import pytest

from plait.flows.flow import Flow
from plait.flows.lookup import FlowTable


class StrictTable(FlowTable):
    def lookup(self, fields: Mapping[str, int]) -> Flow | None:
        chosen = super().lookup(fields)
        if chosen is not None:
            for other in self._matching(fields, chosen.priority):
                if other.instructions != chosen.instructions:
                    self.refuse(chosen, other, fields)
        return chosen

    def refuse(self, chosen: Flow, other: Flow, fields: Mapping[str, int]) -> None:
        # No `except Exception` of the product can swallow this failure.
        pytest.fail(f"a packet matches two flows of one priority:\n  {chosen}\n  {other}\n  {dict(fields)}")

    def _matching(self, fields: Mapping[str, int], priority: int) -> Iterator[Flow]:
        for highest, shape, rows in self._tuples or ():
            if highest < priority:
                return
            values = tuple([fields.get(name, 0) & (mask or -1) for name, mask in shape])
            for row in rows.get(values, ()):
                if row.flow.priority == priority and not row.clauses:
                    yield row.flow
