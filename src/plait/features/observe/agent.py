"""Observations from the store into the view, and this host's reports back into the store.

    observation/ --> HostObservation --> the view --> taps and meters --> samples, counts --> observed/<host>/

Rule 1: without an observation there is no flow, no timer and no lease: only the watch of an empty prefix.
Rule 2: observations end while the store is unavailable, because the death of their observers would go
unnoticed.
Rule 3: the first report is written when the switch counts, so no drop after that report is missed.
"""

import asyncio
import time
from collections.abc import Iterable
from contextlib import aclosing, suppress
from typing import TYPE_CHECKING

import structlog

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.agent.switch.access import SwitchLink
from plait.apps.observing import drop_counter_meter
from plait.features.dns.hooks import NameHooks
from plait.features.dns.resolver.outside_answers import NameEvent, RefusedName, ResolvedName
from plait.features.observe.names import ResolvedNames
from plait.features.observe.packets import EndpointIndex, TappedPacket, frame_of
from plait.flows.pipeline import Table
from plait.model.checks import Invalid
from plait.model.codec import decode, encode
from plait.model.entities import Port
from plait.model.health.observation import LEASE_S, MIN_INTERVAL_S, Observation, Stage
from plait.model.view.lens import Lens
from plait.model.view.records import Attachment, Change, Key, Observed
from plait.net.ovs.openflow import OpenFlowConnection
from plait.net.ovs.openflow_link import SwitchRefused, SwitchUnavailable
from plait.runtime.retry import Retry
from plait.store import keys
from plait.store.api import Delete, LeaseId, LeaseLost, Put, Store, StoreError
from plait.store.follow import Changes, Full, Unavailable, follow
from plait.store.lease import LeaseKeeper
from plait.wire.openflow.actions import resubmit
from plait.wire.openflow.packets import PacketIn

if TYPE_CHECKING:
    from plait.features.observe.watch import HostObservation

log = structlog.get_logger("plait.observe")

TICK_S = 0.05
_NO_SWITCH = "its switch is not connected"


class Observations(Part):
    """Follows the observations, and writes this host's reports."""

    def __init__(self, engine: Engine, store: Store, switch: SwitchLink, dns: NameHooks) -> None:
        self._dns = dns
        self._names = ResolvedNames()
        self._engine = engine
        self._store = store
        self._switch = switch
        self._endpoints = EndpointIndex(engine.view)
        self._watches: dict[str, HostObservation] = {}
        self._due_at: dict[str, float] = {}
        self._is_asked = asyncio.Event()
        self._connection: OpenFlowConnection | None = None
        engine.on_dirty(self._on_dirty)

    async def run(self) -> None:
        """Run for ever."""
        await self._engine.gate.opened()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._follow())
            retry = Retry(first_s=LEASE_S / 5, last_s=LEASE_S / 5)
            while await self._is_asked.wait():
                try:
                    await self._report_all()
                except StoreError as error:
                    if not isinstance(error, LeaseLost):
                        log.warning(
                            "report for 'plait observe' can't be written, trying again", reason=str(error)
                        )
                    await retry.pause()

    def receive(self, packet: PacketIn) -> None:
        """Take a sample from the switch. Raises MalformedMessage."""
        watch = self._watches.get(packet.userdata[2:].rstrip(b"\0").decode(errors="replace"))
        if watch is not None and watch.is_ready:
            watch.receive(TappedPacket.of(packet), packet.userdata[1], time.time())

    def _receive_name(self, event: NameEvent) -> None:
        if isinstance(event, RefusedName):
            for watch in self._watches.values():
                watch.receive_refusal(event, time.time())
        elif self._engine.view.get(Port, event.port) is not None:
            self._names.add(event)
            for each in Lens(self._engine.view).ports_beside(event.port):
                self._names.add(ResolvedName(each.id, event.name, event.addresses))

    # -- questions

    async def _follow(self) -> None:
        records: dict[str, bytes | None] = {}
        async with aclosing(follow(self._store, keys.OBSERVATIONS)) as events:
            async for event in events:
                if isinstance(event, Full | Changes):
                    records |= event.items
                records = {key: value for key, value in records.items() if value is not None}
                asked = (_decoded(key, value) for key, value in records.items() if value is not None)
                self._ask(() if isinstance(event, Unavailable) else filter(None, asked))

    def _ask(self, observations: Iterable[Observation]) -> None:
        before, self._watches = self._watches, {}
        if not before:
            self._endpoints = EndpointIndex(self._engine.view)
        for each in observations:
            from plait.features.observe.watch import HostObservation

            watch = before.get(each.id) or HostObservation(
                each, self._engine.view, self._endpoints, self._names
            )
            if each != watch.observation:
                self._due_at.pop(each.id, None)
            watch.observation, self._watches[each.id] = each, watch
        if before.keys() != self._watches.keys():
            log.info("observations changed", observations=len(self._watches))
        self._due_at = {id: at for id, at in self._due_at.items() if id in self._watches}
        (self._is_asked.set if self._watches else self._is_asked.clear)()
        if not self._watches:
            self._names = ResolvedNames()
        self._dns.watch(self._receive_name if self._watches else None)
        self._update_view()

    def _on_dirty(self, dirty: set[Key]) -> None:
        if self._watches:
            self._endpoints.changed(dirty)
            for key in dirty:
                if key.kind == "port" and self._engine.view.get(Port, key.id) is None:
                    self._names.forget(key.id)
            # In the same turn, so that a new rule reaches the switch together with its counter.
            if any(key.kind in ("rule", "group", "network", "ports of network") for key in dirty):
                self._update_view()

    def _update_view(self) -> None:
        has = {each.observation.id: each for each in self._engine.view.all(Observed)}
        wanted = dict.fromkeys(has) | {id: watch.record() for id, watch in self._watches.items()}
        if changes := [Change(Observed, id, each) for id, each in wanted.items() if each != has.get(id)]:
            self._engine.change(changes)

    # -- reports

    async def _report_all(self) -> None:
        """Report until no observation is left. Raises StoreError."""
        clock, host = asyncio.get_running_loop().time, self._engine.view.host
        lease, written = LeaseKeeper(self._store, LEASE_S, renewals=3), set[str]()
        await lease.grant()
        for watch in self._watches.values():
            watch.reported = None
        while self._watches:
            for id in written - self._watches.keys():
                await self._store.commit([], [Delete(keys.observed(host, id))])
                written.remove(id)
            for id, watch in list(self._watches.items()):
                if clock() >= self._due_at.get(id, 0):
                    written.add(id)
                    pause_s = await self._report(watch, lease.id)
                    self._due_at[id] = clock() + pause_s
            await lease.renew_if_due()
            await asyncio.sleep(TICK_S)
        await self._store.revoke(lease.id)

    async def _report(self, watch: "HostObservation", lease: LeaseId) -> float:
        """Write a watch's new results, if it has any. Return the seconds until its next report."""
        of, problem = watch.observation, _NO_SWITCH
        with suppress(SwitchUnavailable, SwitchRefused):
            problem = await self._visit_switch(watch)
        if not problem and not watch.is_ready:
            return 0
        report = watch.take_report(of.stage, problem)
        if report is not None:
            key = keys.observed(self._engine.view.host, of.id)
            await self._store.commit([], [Put(key, encode(report), lease)])
            watch.reported = report
        if of != watch.observation or (of.probe is not None and not (report and report.samples)):
            return 0
        return of.interval_s if report is not None and (report.samples or report.drops) else MIN_INTERVAL_S

    async def _visit_switch(self, watch: "HostObservation") -> str:
        """Read the counters, or send the probe. Return the problem, if there is one."""
        engine, of, connection = self._engine, watch.observation, self._switch.connection
        if connection is not self._connection:
            self._connection = connection
            for each in self._watches.values():
                each.is_ready = False
                each.counters.interrupt()
        observed = engine.view.get(Observed, of.id)
        if observed is None:
            watch.counters.read(engine.view, None, {})
            watch.is_ready = True
            return ""
        if connection is None:
            return _NO_SWITCH
        if not watch.is_ready and (engine.behind or engine.switch.pending or self._switch.is_cache_stale):
            return ""
        if observed.counted:
            if (
                refusal := engine.switch.refusals.get(drop_counter_meter(of, len(observed.counted) - 1).key)
            ) is not None:
                return f"its switch refuses a meter ({refusal.reason})"
            meters = {each.meter_id: each for each in await connection.dump_meter_stats()}
            watch.counters.read(engine.view, observed, meters)
        was_ready, watch.is_ready = watch.is_ready, True
        if of.has_lookups and not was_ready:
            from plait.features.observe.sockets import open_connections

            samples, watch.unread = await open_connections(engine.view, self._endpoints, of.project)
            watch.receive_open(samples, time.time())
        if of.probe is not None and of.stage is Stage.SEND and not watch.has_sent:
            watch.has_sent = True
            port, plugged = engine.view.get(Port, of.probe.port), engine.view.get(Attachment, of.probe.port)
            if port is not None and plugged is not None and port.project == of.project:
                await connection.packet_out(
                    frame_of(of.probe, port), resubmit(Table.CLASSIFY), plugged.ofport
                )
        return ""


def _decoded(key: str, value: bytes) -> Observation | None:
    try:
        observation = decode(Observation, value)
    except Invalid as error:
        log.warning("observation is unreadable and left out", record=key, reason=str(error))
        return None
    return observation if key == keys.observation(observation.number) else None
