"""Flush clients' connections to dead or removed backends: see `apps/mappings.py`.

    a service or a backend's health changed --> find dead and removed backends
    --the switch has removed the flows to them--> flush their connections

An agent does not know the changes that it missed while it was stopped. So it flushes the connections to all
dead backends when it starts.
"""

import asyncio

import structlog

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.agent.switch.conntrack import Conntrack
from plait.apps.mappings import ServiceState, ended, served, udp_connections
from plait.model.services import Backend, Service
from plait.model.view.lens import Lens
from plait.model.view.records import Key
from plait.net.openflow_link import SwitchUnavailable
from plait.retry import Reconnect
from plait.wire.openflow.mods import FlushConnections

log = structlog.get_logger("plait.abandoned")


class RemovedBackends(Part):
    """`confirmed`: the switch took what was sent."""

    def __init__(self, engine: Engine, conntrack: Conntrack) -> None:
        self._engine = engine
        self._conntrack = conntrack
        self._wake = asyncio.Event()
        self._touched: set[str] = set()
        self._led_to: dict[str, frozenset[FlushConnections]] = {}
        self._served: dict[str, ServiceState] = {}
        self._gone: set[FlushConnections] = set()
        engine.on_dirty(self._on_dirty)

    async def run(self) -> None:
        """Run for ever."""
        # Before the gate opens, a backend may look dead only because it is not read yet.
        await self._engine.gate.opened()
        self._touched |= {service.id for service in self._engine.view.all(Service)}
        for id in self._touched:
            self._gone |= udp_connections(Lens(self._engine.view), id, living=False)
            self._follow(id)
        reconnect = Reconnect()
        while True:
            await self._engine.switch_idle()
            self._wake.clear()
            self._compare()
            if self._gone and not self._engine.behind and not self._engine.switch.pending:
                try:
                    await self._forget()
                except SwitchUnavailable as error:
                    log.warning("connections can't be forgotten, trying again", reason=str(error))
                    await reconnect.pause()
                    continue
                reconnect.connected()
            await self._wake.wait()

    def confirmed(self) -> None:
        """Continue with connections that waited for the switch to remove their flows."""
        if self._gone:
            self._wake.set()

    def _on_dirty(self, dirty: set[Key]) -> None:
        touched: set[str] = set()
        has_backends = self._engine.view.count(Backend) > 0
        for kind, id in dirty:
            if kind in ("service", "backends"):
                touched.add(id)
                self._follow(id)
            elif kind == "backend health":
                touched.add(id.partition("/")[0])
            elif kind == "station" and has_backends:
                backends = self._engine.view.members("backends of port", id).values()
                touched.update(each.service for each in backends if isinstance(each, Backend))
            elif kind == "host":
                touched.update(service.id for service in self._engine.view.all(Service))
        if touched:
            self._touched |= touched
            self._wake.set()

    def _follow(self, id: str) -> None:
        """Note removed backends at once: one added and removed between two comparisons would be missed."""
        was, is_now = self._served.pop(id, None), served(Lens(self._engine.view), id)
        if is_now is not None:
            self._served[id] = is_now
        if was is not None:
            self._gone.update(ended(was, is_now, self._served.values()))
        if self._gone and is_now is not None:
            self._gone.difference_update(ended(is_now, was, ()))

    def _compare(self) -> None:
        """Note the connections to backends that have died, and drop those to backends that live again."""
        lens = Lens(self._engine.view)
        for id in self._touched:
            now = udp_connections(lens, id, living=True)
            self._gone |= self._led_to.pop(id, frozenset()) - now
            self._gone -= now
            if now:
                self._led_to[id] = now
        self._touched.clear()

    async def _forget(self) -> None:
        """Flush connections to gone backends. Skip those that have returned: it would cut new connections."""
        gone = set(self._gone)

        def still_gone() -> set[FlushConnections]:
            self._compare()
            gone.intersection_update(self._gone)
            return gone

        self._engine.faults.clear("removed backends")
        for error in await self._conntrack.delete(still_gone):
            log.warning("connections to a backend can't be forgotten", reason=error.text)
            text = f"connections to a removed backend stay open ({error.text}): restart their clients"
            self._engine.faults.set("removed backends", text, is_warning=True)
        self._gone -= gone
        log.info("backends abandoned", udp_connections=len(gone))
