"""The samples that the switch counts: drops, and packets for the agent."""

from collections import Counter
from collections.abc import Hashable, Mapping

from plait.agent.api.drops import REASONS, dropped_on_host
from plait.agent.engine import Engine
from plait.features.metrics import catalogue
from plait.features.metrics.exposition import Sample
from plait.flows import punt
from plait.net.openflow import OpenFlowConnection

_RANGES = {"health_check": punt.CHECK_METERS, "log": punt.LOG_METERS}
"""The labels of meters that are created and removed at run time."""

Readings = Mapping[tuple[str, Hashable], int]
"""Counters of flows or meters, each by its label and its identity."""


def _label(meter_id: int) -> str | None:
    return punt.METER_LABELS.get(meter_id) or next(
        (label for label, ids in _RANGES.items() if meter_id in ids), None
    )


class Totals:
    """Sums of counters that are created and removed with their flows.

    A plain sum would fall when a port leaves, and Prometheus would take the whole rest for new. For the same
    reason the sums begin at 0 with the first readings: the switch's counters outlive an agent.
    """

    def __init__(self) -> None:
        self._last: Readings | None = None
        self._sums: Counter[str] = Counter()

    def after(self, readings: Readings) -> Counter[str]:
        """Return the sums by label, with the growth up to these readings."""
        last, self._last = readings if self._last is None else self._last, readings
        for key, count in readings.items():
            before = last.get(key, 0)
            self._sums[key[0]] += count - before if count >= before else count
        return self._sums


class SwitchCounters:
    """The counters of one switch, as sums that only grow."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._dropped, self._punted, self._punts_dropped = Totals(), Totals(), Totals()

    async def samples(self, connection: OpenFlowConnection) -> list[Sample]:
        """Read the switch's counters. Raises the errors of `connection`."""
        meters = await connection.dump_meter_stats()
        dropped = self._dropped.after(await dropped_on_host(self._engine, connection, meters))
        of_punts = {(label, each.meter_id): each for each in meters if (label := _label(each.meter_id))}
        punted = self._punted.after({key: each.n_packets for key, each in of_punts.items()})
        lost = self._punts_dropped.after({key: each.n_dropped_packets for key, each in of_punts.items()})
        labels = dict.fromkeys((*punted, *_RANGES))
        return [
            *(catalogue.DROPPED(dropped[reason], reason) for reason in REASONS),
            *(catalogue.PUNTED(punted[reason], reason) for reason in labels),
            *(catalogue.PUNTS_DROPPED(lost[reason], reason) for reason in labels),
        ]
