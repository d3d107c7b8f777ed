"""Throttling: ports that saturate a shared meter get their own meter for a minute.

    a meter has passed nearly a second's packets within a second --> its busiest senders are throttled

A meter also has a second's packets as its burst, so other ports lose little until then.

Logged packets and answers to health checks have meters from the start: a meter in SHARE would drop a logged
packet with its copy, and the agent does not see a flood of such answers.
"""

import asyncio
import math
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence, Set
from itertools import count
from time import monotonic
from typing import Any

import structlog

from plait.agent.engine import Engine
from plait.agent.part import Addition, Part
from plait.agent.switch.access import SwitchLink
from plait.features.dns.resolver.resolver import RATE_PER_S
from plait.features.port_limits.drops import THROTTLED, by_limit
from plait.features.port_limits.fairness import TenantPort, divided, flooders
from plait.features.port_limits.flows import connection_limit_flows
from plait.features.port_limits.meters import MeterLoad
from plait.flows.punt import FIRST_OWN_METER, POOL_OF, RESOLVER, Pool, Punt
from plait.model.entities import Port
from plait.model.health.faults import Fault
from plait.model.view.records import Attachment, Change, OwnMeter, Throttle
from plait.model.view.view import View
from plait.net.ovs.openflow import OpenFlowConnection
from plait.wire.openflow.multipart import FlowStats, MeterStats

log = structlog.get_logger("plait.shares")

WINDOW_S = 1.0
NEARLY_FULL = 0.9
THROTTLED_S = 60.0
"""How long a port is throttled. A continuing flood is detected again, as its meter's drops are not seen."""

_Part = tuple[Pool, int]
"""One meter of a pool."""

CROWDED, FLOODING = "too_many_connections", "too_many_requests"
"""The reasons of dropped packets."""
CONNECTIONS = "connections"
"""The resource of ports at their connection limit. The others are named after punt reasons."""

Rates = Mapping[tuple[str, int], tuple[int, int]]
"""The rate in packets a second and the burst size, by port and reason."""


class ThrottledPorts:
    """The only writer of the record `Throttle`. A restart recalls it, and so changes no flow."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        recalled = list(engine.view.all(Throttle))
        self.crowded: Set[str] = {each.port for each in recalled if each.is_crowded}
        self._recalled = {(each.port, own.reason): own for each in recalled for own in each.meters}
        self._meters: dict[tuple[str, int], OwnMeter] = {}

    @property
    def has_recalled(self) -> bool:
        """Whether meters of an earlier agent are left."""
        return bool(self._recalled)

    def forget_recalled(self) -> None:
        """Remove the meters of an earlier agent."""
        self._recalled = {}
        self._write()

    def close(self, ports: Set[str]) -> None:
        """Block new connections of exactly these ports."""
        self.crowded = ports
        self._write()

    def slow_down(self, rates: Rates) -> None:
        """Give these ports meters of their own, in place of those of the last call."""
        ids = {key: own.id for key, own in (self._recalled | self._meters).items()}
        used = set(ids.values())
        free = (id for id in count(FIRST_OWN_METER) if id not in used)
        self._meters = {
            key: OwnMeter(key[1], ids.get(key) or next(free), *rate) for key, rate in rates.items()
        }
        self._write()

    def _write(self) -> None:
        meters = defaultdict[str, list[OwnMeter]](list)
        for (port, _), own in sorted((self._recalled | self._meters).items()):
            meters[port].append(own)
        before = {each.port: each for each in self._engine.view.all(Throttle)}
        after = {
            port: Throttle(port, port in self.crowded, tuple(meters[port]))
            for port in {*meters, *self.crowded}
        }
        if differing := [port for port in {*before, *after} if before.get(port) != after.get(port)]:
            self._engine.change(Change(Throttle, port, after.get(port)) for port in differing)
        self._engine.faults.set("throttled ports", *_warnings(self._engine.view))


def tenant_at(view: View, ofport: int) -> TenantPort | None:
    """Return the port with an OpenFlow number; None for tunnels and uplinks."""
    port = view.get(Port, view.port_at(ofport) or "")
    return None if port is None else TenantPort(port.id, port.limited_as)


def exceeded_limits(view: View) -> dict[str, list[str]]:
    """Return the resources whose limit each throttled port (id) exceeds."""
    return {
        each.port: [CONNECTIONS] * each.is_crowded + [Punt(own.reason).name.lower() for own in each.meters]
        for each in view.all(Throttle)
        if view.get(Port, each.port) is not None
    }


def _warnings(view: View) -> Iterator[Fault]:
    exceeded = [(port, limit) for port, limits in exceeded_limits(view).items() for limit in limits]
    for limit, ports in by_limit(view, exceeded):
        option = "port_connections_percent" if limit == CONNECTIONS else "flood_percent"
        yield THROTTLED(limit=limit, ports=ports, option=option)


class ThrottlingReport(Part):
    """Adds the throttled ports, and their drops, to the answers of the agent's socket."""

    def __init__(self, view: View, switch: SwitchLink) -> None:
        self._view = view
        self._switch = switch

    def additions(self) -> Mapping[str, Addition]:
        return {"status": self._add_ports, "drop_counters": self._add_drops}

    async def _add_ports(self, request: dict[str, Any], answer: dict[str, Any]) -> None:
        answer["restrained"] = exceeded_limits(self._view)

    async def _add_drops(self, request: dict[str, Any], answer: dict[str, Any]) -> None:
        port, connection = str(request.get("port")), self._switch.connection
        restraint, attachment = self._view.get(Throttle, port), self._view.get(Attachment, port)
        if answer["dropped"] is not None and restraint and attachment and connection is not None:
            meters = await connection.dump_meter_stats()
            answer["dropped"] |= await dropped_by_throttling(connection, restraint, attachment.ofport, meters)


class FloodDetector(Part):
    """`share` (0 to 1) is the fraction of a meter's rate for all flooding ports; 1 disables throttling."""

    def __init__(
        self, engine: Engine, throttled: ThrottledPorts, share: float, clock: Callable[[], float] = monotonic
    ) -> None:
        self._engine = engine
        self._throttled = throttled
        self._share = share
        self._clock = clock
        self._window_ends = 0.0
        self._sent = defaultdict[_Part, Counter[int]](Counter)
        self._totals = Counter[_Part]()
        self._until: dict[tuple[_Part, TenantPort], float] = {}
        self._has_throttled = asyncio.Event()
        self._meters = MeterLoad(engine, clock)
        self.subparts = (self._meters,)

    def count(self, reason: int, ofport: int) -> None:
        """Note a packet that the switch has handed over."""
        self._meters.count(reason)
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
            self._throttle(part, self._sent.pop(part))

    def count_queries(self, queries_per_s: Mapping[int, int]) -> None:
        """Note the rates of the resolver's clients, by their OpenFlow numbers.

        A client that the resolver refuses floods, too: a busy machine never reads the full rate.
        """
        self._meters.count_queries(queries_per_s)
        if refused := {ofport: rate for ofport, rate in queries_per_s.items() if rate > RATE_PER_S}:
            self._throttle((RESOLVER, 0), refused)
        if sum(queries_per_s.values()) >= NEARLY_FULL * RESOLVER.packets_per_s:
            self._throttle((RESOLVER, 0), queries_per_s)

    async def run(self) -> None:
        """Lift expired throttling until cancelled."""
        if self._throttled.has_recalled:
            await asyncio.sleep(THROTTLED_S)
            self._throttled.forget_recalled()
        while True:
            await self._has_throttled.wait()
            await asyncio.sleep(min(self._until.values(), default=0) - self._clock())
            self.expire()

    def expire(self) -> None:
        """Lift the throttling that has expired."""
        now = self._clock()
        self._until = {key: until for key, until in self._until.items() if until > now}
        if not self._until:
            self._has_throttled.clear()
        self._write()

    def _throttle(self, part: _Part, sent: Mapping[int, int]) -> None:
        tenants = {tenant_at(self._engine.view, ofport): count for ofport, count in sent.items()}
        free = {each: count for each, count in tenants.items() if each and (part, each) not in self._until}
        # Throttled ports and other hosts may have sent most packets. Then the few packets of the other ports
        # are not a flood.
        if self._share >= 1 or sum(free.values()) < (1 - self._share) * sum(sent.values()) / 2:
            return
        if not (found := flooders(free)):
            return
        self._until |= {(part, each): self._clock() + THROTTLED_S for each in found}
        self._has_throttled.set()
        self._write()
        log.warning(
            "ports flood their host, and are slowed down",
            reason=part[0].reason.name.lower(),
            port=min(found).port,
            ports=len(found),
        )

    def _write(self) -> None:
        of_part = defaultdict[_Part, set[TenantPort]](set)
        for part, tenant in self._until:
            of_part[part].add(tenant)
        rates = {}
        for (pool, _), tenants in of_part.items():
            # Each may send the whole part at once: many ports may only have had a burst at the same time.
            whole = math.ceil(self._share * pool.packets_per_s)
            for tenant, rate in divided(whole, tenants).items():
                rates[tenant.port, int(pool.reason)] = rate, whole
        self._throttled.slow_down(rates)


async def dropped_by_throttling(
    connection: OpenFlowConnection, restraint: Throttle, ofport: int, meters: Sequence[MeterStats]
) -> dict[str, int]:
    """Return the packets that the current throttling of a port has dropped."""
    flows: list[FlowStats] = []
    for flow in connection_limit_flows(ofport) if restraint.is_crowded else ():
        flows += await connection.dump_flows(table=flow.table, match=flow.match)
    own = {each.id for each in restraint.meters}
    return {
        CROWDED: sum(each.n_packets for each in flows),
        FLOODING: sum(each.n_dropped_packets for each in meters if each.meter_id in own),
    }
