"""Throttling: ports that saturate a shared meter get their own meter for a minute.

    a meter has passed nearly a second's packets within a second --> its busiest senders are throttled

A meter also has a second's packets as its burst, so other ports lose little until then.

Logged packets and answers to health checks have meters from the start: a meter in SHARE would drop a logged
packet with its copy, and the agent does not see a flood of such answers.
"""

import asyncio
import math
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping
from time import monotonic

import structlog

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.agent.shares.restraints import Restraints, tenant_at
from plait.dns.limits import RATE_PER_S
from plait.flows.punt import POOL_OF, RESOLVER, Pool
from plait.protocols.shares import Tenant, divided, flooders

log = structlog.get_logger("plait.shares")

WINDOW_S = 1.0
NEARLY_FULL = 0.9
RESTRAINED_S = 60.0
"""How long a port is throttled. A continuing flood is detected again, as its meter's drops are not seen."""

_Part = tuple[Pool, int]
"""One meter of a pool."""


class Floods(Part):
    """`share` (0 to 1) is the fraction of a meter's rate for all flooding ports; 1 disables throttling."""

    def __init__(
        self, engine: Engine, restraints: Restraints, share: float, clock: Callable[[], float] = monotonic
    ) -> None:
        self._engine = engine
        self._restraints = restraints
        self._share = share
        self._clock = clock
        self._window_ends = 0.0
        self._sent = defaultdict[_Part, Counter[int]](Counter)
        self._totals = Counter[_Part]()
        self._until: dict[tuple[_Part, Tenant], float] = {}
        self._has_restrained = asyncio.Event()

    def count(self, reason: int, ofport: int) -> None:
        """Note a packet that the switch has handed over."""
        pool = POOL_OF.get(reason)
        if pool is None:
            return
        if (now := self._clock()) >= self._window_ends:
            self._window_ends = now + WINDOW_S
            self._sent.clear()
            self._totals.clear()
        part = pool, ofport % pool.meters
        self._sent[part][ofport] += 1
        self._totals[part] += 1
        if self._totals[part] >= NEARLY_FULL * pool.packets_per_s:
            del self._totals[part]
            self._restrain(part, self._sent.pop(part))

    def count_queries(self, queries_per_s: Mapping[int, int]) -> None:
        """Note the rates of the resolver's clients, by their OpenFlow numbers.

        A client that the resolver refuses floods, too: a busy machine never reads the full rate.
        """
        if refused := {ofport: rate for ofport, rate in queries_per_s.items() if rate > RATE_PER_S}:
            self._restrain((RESOLVER, 0), refused)
        if sum(queries_per_s.values()) >= NEARLY_FULL * RESOLVER.packets_per_s:
            self._restrain((RESOLVER, 0), queries_per_s)

    async def run(self) -> None:
        """Lift expired throttling until cancelled."""
        if self._restraints.has_recalled:
            await asyncio.sleep(RESTRAINED_S)
            self._restraints.forget_recalled()
        while True:
            await self._has_restrained.wait()
            await asyncio.sleep(min(self._until.values(), default=0) - self._clock())
            self.expire()

    def expire(self) -> None:
        """Lift the throttling that has expired."""
        now = self._clock()
        self._until = {key: until for key, until in self._until.items() if until > now}
        if not self._until:
            self._has_restrained.clear()
        self._write()

    def _restrain(self, part: _Part, sent: Mapping[int, int]) -> None:
        tenants = {tenant_at(self._engine.view, ofport): count for ofport, count in sent.items()}
        free = {each: count for each, count in tenants.items() if each and (part, each) not in self._until}
        # Throttled ports and other hosts may have sent most packets. Then the few packets of the other ports
        # are not a flood.
        if self._share >= 1 or sum(free.values()) < (1 - self._share) * sum(sent.values()) / 2:
            return
        if not (found := flooders(free)):
            return
        self._until |= {(part, each): self._clock() + RESTRAINED_S for each in found}
        self._has_restrained.set()
        self._write()
        log.warning(
            "ports flood their host, and are slowed down",
            reason=part[0].reason.name.lower(),
            port=min(found).port,
            ports=len(found),
        )

    def _write(self) -> None:
        of_part = defaultdict[_Part, set[Tenant]](set)
        for part, tenant in self._until:
            of_part[part].add(tenant)
        rates = {}
        for (pool, _), tenants in of_part.items():
            # Each may send the whole part at once: many ports may only have had a burst at the same time.
            whole = math.ceil(self._share * pool.packets_per_s)
            for tenant, rate in divided(whole, tenants).items():
                rates[tenant.port, int(pool.reason)] = rate, whole
        self._restraints.slow_down(rates)
