"""The parts that limit ports. A host without an agent has only the throttling of floods.

Connection limits: ports and projects with too many conntrack entries can't open new connections.

    every 1 to 10 s: how full is the tracker? --full enough--> how many has each zone? --> the crowded ports

Rule 1: the datapaths' own limits of zones refuse nothing; flows do.
Rule 2: while the tracker can't be read, throttled ports stay throttled.
Rule 3: the kernel's closed connections count only against a project beside others, never against a port.

While the tracker has spare capacity, only its total is read. From 7.5 % on, the zones of the userspace
tracker get limits that are never reached, because only limited zones are counted; that replaces an operator's
default limit. From 60 % on, the kernel's table is read, for at most a tenth of the time.

The reasons for rule 1: the userspace tracker forwards a packet that it refuses to commit, so the packet would
leave without NAT. The kernel walks a list for each new connection in a limited zone.
"""

import asyncio
import math
import re
from collections import Counter
from collections.abc import Set
from time import monotonic

import structlog

from plait.agent.engine import Engine
from plait.agent.options.config import Config
from plait.agent.part import Part
from plait.agent.switch.conntrack import conntrack_usage
from plait.features.port_limits.fairness import NEAR, Census, have_several_owners
from plait.features.port_limits.source_ports import SourcePorts
from plait.features.port_limits.throttling import ThrottledPorts, tenant_at
from plait.features.port_limits.tracker import KernelTracker
from plait.flows.zones import nat_zone
from plait.intent.errors import some
from plait.model.entities import LiveHost, Port
from plait.model.health.faults import FaultKind
from plait.model.view.records import Attachment
from plait.net.netfilter import conntrack
from plait.net.ovs.appctl import USERSPACE_DATAPATH, AppctlError, appctl
from plait.net.ovs.vswitch.types import USERSPACE
from plait.net.transport.stream import Unreachable
from plait.runtime.tasks import next_tick

log = structlog.get_logger("plait.shares")

TICK_S, LONGEST_TICK_S = 1.0, 10.0
_FILLS_PER_S = 20_000
"""The tracker is read again before a port could come near its limit at this rate of first packets."""
COUNTED_FROM = 0.1
"""The userspace tracker counts each zone's connections once this fraction of a limit is in use."""
_PAUSE_FACTOR = 10
"""The kernel's table is read in full, so the agent then pauses this many times as long as that took."""

_NEVER_REACHED = 0xFFFFFFFF
_ZONE = re.compile(r"zone=(\d+),limit=\d+,count=(\d+)")

UNCOUNTED = FaultKind(
    "connections-unlimited",
    "connections can't be counted, so ports have no limit ({error})",
    "run 'plait doctor'",
    is_warning=True,
)
NEARLY_CROWDED = FaultKind(
    "connections-near-limit",
    "the limit on connections is near for {ports}, in a tracker of {limit} entries",
    "close idle connections, or run '{command}'",
    is_warning=True,
)


def pause_s(spare: float) -> float:
    """Return the time until the next reading, while so many more entries would need no action."""
    return max(min(spare / _FILLS_PER_S, LONGEST_TICK_S) // 1, TICK_S)


class ConnectionLimits(Part):
    """Reads the connection tracker, and closes the ports that `fairness.crowded` names."""

    def __init__(self, engine: Engine, throttled: ThrottledPorts, config: Config) -> None:
        self._engine = engine
        self._throttled = throttled
        self._rundir = str(config.ovs_rundir)
        self._port_share = config.port_connections_percent / 100
        self._project_share = config.project_connections_percent / 100
        self._smallest_share = min(self._port_share, self._project_share)
        self._kernel = KernelTracker()
        self._source_ports = SourcePorts(engine)
        self.subparts = (self._source_ports,)

    async def run(self) -> None:
        """Run until cancelled."""
        await self._engine.gate.opened()
        if self._smallest_share >= 1:
            self._close(set())
        problem = ""
        while True:
            spare = 0.0
            try:
                spare = await self._check(is_userspace=self._is_userspace())
                self._engine.faults.clear("connections")
            except (AppctlError, Unreachable, OSError) as error:
                self._engine.faults.set("connections", UNCOUNTED(error=error))
                if problem != (problem := str(error)):
                    log.warning(
                        "connections can't be counted, so per-port connection limits are not enforced",
                        reason=problem,
                    )
            await next_tick(pause_s(spare))

    def _is_userspace(self) -> bool:
        here = self._engine.view.get(LiveHost, self._engine.view.host)
        return here is not None and here.datapath == USERSPACE

    async def _check(self, *, is_userspace: bool) -> float:
        """Return the number of further entries that need no action."""
        room = await conntrack_usage(self._rundir, is_userspace=is_userspace)
        if room is None:
            return 0
        total, limit = room
        if not is_userspace:
            limit = self._kernel.adjust(total, limit)
            self._source_ports.note_total(total)
        # No port can come near its percentage of the free entries before the tracker is that full.
        plenty = self._smallest_share * limit * (COUNTED_FROM if is_userspace else NEAR) or math.inf
        if total < plenty or self._smallest_share >= 1:
            self._close(set())
            self._engine.faults.clear(NEARLY_CROWDED.code)
            # Closed connections can take a range for SNAT within seconds, however large the tracker is.
            return plenty - total if is_userspace else 0
        view, began = self._engine.view, monotonic()
        ofports = (each.ofport for each in view.all(Attachment))
        zones = {tenant: (at, nat_zone(at)) for at in ofports if (tenant := tenant_at(view, at))}
        if is_userspace:
            counts = await self._in_switch({zone for own in zones.values() for zone in own})
            command = f"ovs-appctl dpctl/ct-set-maxconns {2 * limit}"
            self._judge(Census(zones, counts, Counter(), total, limit), command)
        else:
            counts, closed = await asyncio.to_thread(conntrack.count_by_zone)
            command = f"sysctl net.netfilter.nf_conntrack_max={2 * limit}"
            self._judge(Census(zones, counts, closed, counts.total(), limit), command)
            await asyncio.sleep(_PAUSE_FACTOR * (monotonic() - began) - TICK_S)
        return 0

    def _judge(self, census: Census, command: str) -> None:
        """Close the ports beyond their limits, and report those near them. `command` enlarges the tracker."""
        view = self._engine.view
        ports = {tenant: port for tenant in census.zones if (port := view.get(Port, tenant.port))}
        has_neighbours = have_several_owners(ports.values())
        shares = self._port_share, self._project_share if has_neighbours else 1
        beyond = census.crowded(
            *shares, before={each for each in ports if each.port in self._throttled.crowded}
        )
        self._close({each.port for each in beyond})
        near = census.crowded(*(share * NEAR if share < 1 else 1 for share in shares), before=set()) - beyond
        if names := sorted(ports[each].name for each in near & ports.keys()):
            fault = NEARLY_CROWDED(ports=some("port", names), limit=f"{census.limit:,}", command=command)
            self._engine.faults.set(NEARLY_CROWDED.code, fault)
        else:
            self._engine.faults.clear(NEARLY_CROWDED.code)

    async def _in_switch(self, zones: Set[int]) -> Counter[int]:
        """Return the counts of zones. The switch counts only in those with a limit, until it restarts."""
        answer = await appctl(self._rundir, "dpctl/ct-get-limits", USERSPACE_DATAPATH)
        counts = {int(zone): int(count) for zone, count in _ZONE.findall(answer)}
        if limits := [f"zone={zone},limit={_NEVER_REACHED}" for zone in sorted(zones - counts.keys())]:
            await appctl(self._rundir, "dpctl/ct-set-limits", USERSPACE_DATAPATH, *limits)
        return Counter(counts)

    def _close(self, ports: Set[str]) -> None:
        if closed := ports - self._throttled.crowded:
            log.warning(
                "ports exceed their connection limit, blocking their new connections",
                port=min(closed),
                ports=len(closed),
            )
        if opened := self._throttled.crowded - ports:
            log.info("ports open connections again", port=min(opened), ports=len(opened))
        self._throttled.close(ports)
