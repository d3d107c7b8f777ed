"""The multicast groups that endpoints join and leave, by their own reports (IGMP, MLD), and the querier.

The querier asks the endpoints of networks whose routers route multicast; see `protocols/querier.py`. Each
host asks its own ports in the name of the router, so no querier is elected, and no query crosses a tunnel.
"""

import asyncio
from collections.abc import Collection, Iterator
from time import monotonic

import structlog

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.agent.punts.dispatch import Punted
from plait.agent.switch.access import SwitchLink
from plait.flows.address_numbers import packed
from plait.flows.punt import Punt
from plait.model.routing.routers import Router
from plait.model.view.lens import Lens
from plait.model.view.records import Change, Key, KeyKind, Subscription, Throttle
from plait.protocols.identity import link_local
from plait.protocols.querier import ROUND_S, Querier
from plait.runtime.tasks import wait_until
from plait.wire.membership import decode_reports, igmp_query, mld_query
from plait.wire.openflow.actions import output

log = structlog.get_logger("plait.punts")

MAX_GROUPS = 64
"""Groups that one endpoint may ask for; as many as may be configured for a port."""

_RELEVANT_KINDS: frozenset[KeyKind] = frozenset({"router", "interface", "network", "plugged in"})


class Memberships(Part):
    """Notes memberships as records, and sends the queries; none counts while the switch is not connected."""

    def __init__(self, engine: Engine, switch: SwitchLink, *, interval_s: int) -> None:
        self._engine = engine
        self._switch = switch
        self._interval_s = interval_s
        self._querier = Querier(interval_s, self._judged_groups)
        self._is_stale = True
        self._wake = asyncio.Event()
        engine.on_dirty(self._on_dirty, endpoints=False)

    def note(self, punted: Punted) -> None:
        """Note the groups that an endpoint joins or leaves, `MAX_GROUPS` at most. Raises MalformedMessage."""
        port, reports = self._engine.view.port_at(punted.ofport), decode_reports(punted.frame)
        self._querier.receive(port or "", reports, monotonic())
        self._wake.set()
        if port is None or not reports:
            return
        groups = set(self._groups_of(port))
        for report in reports:
            if not report.is_wanted:
                groups.discard(report.group)
            elif len(groups) < MAX_GROUPS:
                groups.add(report.group)
            elif report.group not in groups:
                log.warning("endpoint wants too many multicast groups", port=port, most=MAX_GROUPS)
                break
        self._engine.change([_subscription(port, sorted(groups))])

    async def run(self) -> None:
        """Run for ever."""
        await self._engine.gate.opened()
        while True:
            self._wake.clear()
            await self._tick_querier()
            await asyncio.sleep(ROUND_S)
            await wait_until(self._wake, self._querier.next_deadline())

    def _on_dirty(self, dirty: set[Key]) -> None:
        if not self._is_stale and any(key.kind in _RELEVANT_KINDS for key in dirty):
            self._is_stale = True
            self._wake.set()

    async def _tick_querier(self) -> None:
        if self._is_stale:
            self._is_stale = False
            self._querier.serve(set(self._served_ports()), monotonic())
        round = self._querier.tick(monotonic(), is_heard=self._switch.connection is not None)
        if round.ended:
            self._engine.change(self._change_without(port, groups) for port, groups in round.ended.items())
        for port in round.asked:
            await self._send_queries(port)

    def _served_ports(self) -> Iterator[str]:
        view = self._engine.view
        routers = (router.id for router in view.all(Router) if router.multicast)
        for network in {interface.network for id in routers for interface in view.topology.interfaces(id)}:
            if Lens(view).multicast_interfaces(network):
                yield from view.members("plugged in", network)

    def _groups_of(self, port: str) -> Collection[str]:
        subscription = self._engine.view.get(Subscription, port)
        return () if subscription is None else subscription.groups

    def _judged_groups(self, port: str) -> Collection[str]:
        """Return the groups that may end by silence: none while the port's own meter may drop reports."""
        restraint = self._engine.view.get(Throttle, port)
        if restraint is not None and any(meter.reason == Punt.MEMBERSHIP for meter in restraint.meters):
            return ()
        return self._groups_of(port)

    def _change_without(self, port: str, ended: set[str]) -> Change:
        return _subscription(port, [group for group in self._groups_of(port) if group not in ended])

    async def _send_queries(self, port: str) -> None:
        """Ask for both families, also for one that the router lacks: its groups would end otherwise."""
        endpoint = self._engine.view.endpoint(port)
        if endpoint is None or endpoint.ofport is None:
            return
        interfaces = Lens(self._engine.view).multicast_interfaces(endpoint.network)
        if not interfaces:
            return
        first = min(interfaces, key=lambda interface: interface.version)
        mac = bytes.fromhex(first.mac.replace(":", ""))
        source = packed(first.address) if first.version == 4 else bytes(4)
        await self._switch.put_out(igmp_query(mac, source, self._interval_s), output(endpoint.ofport))
        await self._switch.put_out(mld_query(mac, link_local(mac), self._interval_s), output(endpoint.ofport))


def _subscription(port: str, groups: Collection[str]) -> Change:
    return Change(Subscription, port, Subscription(port, tuple(groups)) if groups else None)
