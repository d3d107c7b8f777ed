"""A warning before a meter drops the packets that the switch hands to the agent or to the resolver.

The agent counts the packets that it gets anyway, so it reads nothing from the switch. A meter has a second's
packets as its burst, so it has dropped none when a second has `NEAR` of them.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Mapping
from time import monotonic

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.features.dns.resolver.resolver import RATE_PER_S
from plait.features.port_limits.fairness import NEAR
from plait.flows.punt import METER_OF, RESOLVER, Punt, rate_of
from plait.model.health.faults import FaultKind

SHOWN_S = 60.0
_RATES = {int(reason): rate_of(reason) for reason in METER_OF.keys() - {Punt.DROPPED, Punt.LOG}}
"""The two others get copies, of which the meter takes a sample."""

BUSY_METER = FaultKind(
    "meter-near-limit",
    "packets of the kind {kind} have come near their limit of {rate} a second within a minute",
    "find their sender with 'plait observe', and slow it down",
    is_warning=True,
)


class MeterLoad(Part):
    """Reports each kind of packets for a minute after a second that has nearly filled its meter."""

    only_observes = True

    def __init__(self, engine: Engine, clock: Callable[[], float] = monotonic) -> None:
        self._engine = engine
        self._clock = clock
        self._second_ends = 0.0
        self._counts = Counter[int]()
        self._until: dict[tuple[str, int], float] = {}
        self._is_shown = asyncio.Event()

    def count(self, reason: int) -> None:
        """Note a packet that the switch has handed over."""
        if (rate := _RATES.get(reason)) is None:
            return
        if (now := self._clock()) >= self._second_ends:
            self._second_ends = now + 1
            self._counts.clear()
        self._counts[reason] += 1
        if self._counts[reason] == round(NEAR * rate):
            self._show(Punt(reason).name.lower(), rate)

    def count_queries(self, queries_per_s: Mapping[int, int]) -> None:
        """Note the rates of the resolver's clients."""
        if max(queries_per_s.values(), default=0) >= NEAR * RATE_PER_S:
            self._show("names_of_a_port", int(RATE_PER_S))
        if sum(queries_per_s.values()) >= NEAR * RESOLVER.packets_per_s:
            self._show("names", RESOLVER.packets_per_s)

    async def run(self) -> None:
        while await self._is_shown.wait():
            await asyncio.sleep(min(self._until.values()) - self._clock())
            self.expire()

    def expire(self) -> None:
        """Report only the kinds whose minute has not ended."""
        now = self._clock()
        self._until = {limit: until for limit, until in self._until.items() if until > now}
        if not self._until:
            self._is_shown.clear()
        faults = (BUSY_METER(kind=kind, rate=f"{rate:,}") for kind, rate in sorted(self._until))
        self._engine.faults.set(BUSY_METER.code, *faults)

    def _show(self, kind: str, rate: int) -> None:
        self._until[kind, rate] = self._clock() + SHOWN_S
        self._is_shown.set()
        self.expire()
