"""The parts that limit ports. A host without an agent has only the throttling of floods.

Connection limits: ports and projects with too many conntrack entries can't open new connections.

    each second: how full is the tracker? --full enough--> how many has each zone? --> the crowded ports

Rule 1: the datapaths' own limits of zones refuse nothing; flows do.
Rule 2: while the tracker can't be read, throttled ports stay throttled.

While the tracker has spare capacity, only its total is read. From 7.5 % on, the zones of the userspace
tracker get limits that are never reached, because only limited zones are counted; that replaces an operator's
default limit. From 67.5 % on, the kernel's table is read, for at most a tenth of the time.

The reasons for rule 1: the userspace tracker forwards a packet that it refuses to commit, so the packet would
leave without NAT. The kernel walks a list for each new connection in a limited zone.
"""

import asyncio
import re
from collections.abc import Mapping, Set
from time import monotonic

import structlog

from plait.agent.engine import Engine
from plait.agent.options.config import Config
from plait.agent.part import Part
from plait.agent.switch.conntrack import conntrack_usage
from plait.features.port_limits.fairness import OPENS_AGAIN, crowded
from plait.features.port_limits.throttling import ThrottledPorts, tenant_at
from plait.flows.zones import nat_zone
from plait.model.entities import LiveHost
from plait.model.faults import FaultKind
from plait.model.view.records import Attachment
from plait.net import conntrack
from plait.net.appctl import AppctlError, appctl
from plait.net.stream import Unreachable
from plait.net.vswitch.types import USERSPACE

log = structlog.get_logger("plait.shares")

TICK_S = 1.0
COUNTED_FROM = 0.1
"""The userspace tracker counts each zone's connections once this fraction of a limit is in use."""
_PAUSE_FACTOR = 10
"""The kernel's table is read in full, so the agent then pauses this many times as long as that took."""

_DATAPATH = "netdev@ovs-netdev"
_NEVER_REACHED = 0xFFFFFFFF
_ZONE = re.compile(r"zone=(\d+),limit=\d+,count=(\d+)")

UNCOUNTED = FaultKind(
    "connections-unlimited",
    "connections can't be counted, so ports have no limit ({error})",
    "run 'plait doctor'",
    is_warning=True,
)


class ConnectionLimits(Part):
    """Reads the connection tracker, and closes the ports that `fairness.crowded` names."""

    def __init__(self, engine: Engine, throttled: ThrottledPorts, config: Config) -> None:
        self._engine = engine
        self._throttled = throttled
        self._rundir = str(config.ovs_rundir)
        self._port_share = config.port_connections_percent / 100
        self._project_share = config.project_connections_percent / 100
        self._smallest_share = min(self._port_share, self._project_share)

    async def run(self) -> None:
        """Run until cancelled, unless all limits are disabled."""
        await self._engine.gate.opened()
        if self._smallest_share >= 1:
            self._close(set())
        problem = ""
        while self._smallest_share < 1:
            began, is_userspace = monotonic(), self._is_userspace()
            try:
                await self._check(is_userspace=is_userspace)
                self._engine.faults.clear("connections")
            except (AppctlError, Unreachable, OSError) as error:
                self._engine.faults.set("connections", UNCOUNTED(error=error))
                if problem != (problem := str(error)):
                    log.warning("connections can't be counted, so ports have no share", reason=problem)
            await asyncio.sleep(max(TICK_S, 0 if is_userspace else _PAUSE_FACTOR * (monotonic() - began)))

    def _is_userspace(self) -> bool:
        here = self._engine.view.get(LiveHost, self._engine.view.host)
        return here is not None and here.datapath == USERSPACE

    async def _check(self, *, is_userspace: bool) -> None:
        room = await conntrack_usage(self._rundir, is_userspace=is_userspace)
        if room is None:
            return
        total, limit = room
        # No port can exceed its percentage of the free entries before the tracker is that full.
        plenty = self._smallest_share * limit * (COUNTED_FROM if is_userspace else OPENS_AGAIN)
        if not limit or total < plenty:
            self._close(set())
            return
        view = self._engine.view
        tenants = {each.ofport: tenant_at(view, each.ofport) for each in view.all(Attachment)}
        zones = {zone for ofport in tenants for zone in (ofport, nat_zone(ofport))}
        counting = self._in_switch(zones) if is_userspace else asyncio.to_thread(conntrack.count_by_zone)
        counts = await counting
        held = {
            tenant: counts.get(ofport, 0) + counts.get(nat_zone(ofport), 0)
            for ofport, tenant in tenants.items()
            if tenant is not None
        }
        shares = {"port_share": self._port_share, "project_share": self._project_share}
        before = {each for each in held if each.port in self._throttled.crowded}
        self._close({each.port for each in crowded(held, total=total, room=limit, before=before, **shares)})

    async def _in_switch(self, zones: Set[int]) -> Mapping[int, int]:
        """Return the counts of zones. The switch counts only in those with a limit, until it restarts."""
        answer = await appctl(self._rundir, "dpctl/ct-get-limits", _DATAPATH)
        counts = {int(zone): int(count) for zone, count in _ZONE.findall(answer)}
        if limits := [f"zone={zone},limit={_NEVER_REACHED}" for zone in sorted(zones - counts.keys())]:
            await appctl(self._rundir, "dpctl/ct-set-limits", _DATAPATH, *limits)
        return counts

    def _close(self, ports: Set[str]) -> None:
        if closed := ports - self._throttled.crowded:
            log.warning(
                "ports hold too many connections, and open no more", port=min(closed), ports=len(closed)
            )
        if opened := self._throttled.crowded - ports:
            log.info("ports open connections again", port=min(opened), ports=len(opened))
        self._throttled.close(ports)
