"""The interface by which a feature takes part in diagnosis."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from plait.diagnose.live.records import Lens
    from plait.diagnose.live.summaries import Summary
    from plait.features import Placed
    from plait.model.entities import Entity, Port
    from plait.store.api import Store


class Diagnosis:
    """A feature's part of diagnosis. All methods contribute nothing by default."""

    summaries: Sequence["Placed[type[Summary]]"] = ()
    """Its kinds of rows in the topology and in events."""

    def describe(self, lens: "Lens", record: "Entity") -> "Summary | None":
        """Return the summary of a record, if that is one of the feature's objects."""
        return None

    async def trace_notes(self, store: "Store", sender: "Port", receiver: "Port | None") -> list[str]:
        """Return notes for the trace of a packet between two ports."""
        return []
