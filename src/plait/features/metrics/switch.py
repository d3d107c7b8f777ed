"""The samples that the switch counts: drops, and packets for the agent."""

from collections import Counter
from collections.abc import Hashable, Mapping, Sequence

from plait.agent.api.drops import OF_PORT, denies, dropped_at
from plait.agent.engine import Engine
from plait.agent.switch.flows import actual
from plait.apps.catalogue import DEFAULTS, RULES
from plait.compile import cookies_of
from plait.features.metrics import catalogue
from plait.features.metrics.exposition import Sample
from plait.features.port_limits.throttling import CROWDED, FLOODING, dropped_by_throttling
from plait.flows import punt
from plait.model.view.records import Attachment, Restraint
from plait.model.view.view import METER
from plait.net.openflow import OpenFlowConnection
from plait.wire.openflow.multipart import MeterStats

_RANGES = {"health_check": punt.CHECK_METERS, "log": punt.LOG_METERS}
"""The labels of meters that are created and removed at run time."""
_OF_POLICY = {"denied_by_default": DEFAULTS, "denied_by_rule": RULES}
_REASONS = (*OF_PORT, *_OF_POLICY, "too_fast", CROWDED, FLOODING)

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
        dropped = self._dropped.after(await _dropped_on_host(self._engine, connection, meters))
        of_punts = {(label, each.meter_id): each for each in meters if (label := _label(each.meter_id))}
        punted = self._punted.after({key: each.n_packets for key, each in of_punts.items()})
        lost = self._punts_dropped.after({key: each.n_dropped_packets for key, each in of_punts.items()})
        labels = dict.fromkeys((*punted, *_RANGES))
        return [
            *(catalogue.DROPPED(dropped[reason], reason) for reason in _REASONS),
            *(catalogue.PUNTED(punted[reason], reason) for reason in labels),
            *(catalogue.PUNTS_DROPPED(lost[reason], reason) for reason in labels),
        ]


async def _dropped_on_host(
    engine: Engine, connection: OpenFlowConnection, meters: Sequence[MeterStats]
) -> dict[tuple[str, Hashable], int]:
    """Return all counters of drops, each by its reason and its port, flow or meter."""
    counters: dict[tuple[str, Hashable], int] = {}
    for attachment in list(engine.view.all(Attachment)):
        counts = await dropped_at(connection, attachment.ofport)
        if (restraint := engine.view.get(Restraint, attachment.port)) is not None:
            counts |= await dropped_by_throttling(connection, restraint, attachment.ofport, meters)
        for reason, count in counts.items():
            counters[reason, attachment.port] = count
    for reason, app in _OF_POLICY.items():
        mark, mask = cookies_of(app.number)
        for flow in filter(denies, await connection.dump_flows(cookie=mark, cookie_mask=mask)):
            counters[reason, actual(flow).key] = flow.n_packets
    limits = {each.number for each in engine.view.numbers(METER)}
    return counters | {
        ("too_fast", each.meter_id): each.n_dropped_packets for each in meters if each.meter_id in limits
    }
