"""Flush the connections of removed translations, and those to dead or removed backends.

Translations are flushed after their flows are gone, and one by one, because flushing the port's zone would
break its other connections.
"""

import asyncio
from collections.abc import Iterable, Set

import msgspec
import structlog

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.agent.switch.conntrack import Conntrack
from plait.apps.mappings import (
    Mapping,
    ServiceState,
    Translations,
    decode_mapping,
    encode_mapping,
    mapping_owners,
    removed_backend_connections,
    service_snapshot,
    udp_connections,
)
from plait.flows.zones import FIRST_SHARED_ZONE, LAST_PORT, nat_zone
from plait.model.health import fault_kinds
from plait.model.services import Backend, Service
from plait.model.view.lens import Lens
from plait.model.view.records import Attachment, Change, Key, Number
from plait.model.view.view import MAPPING
from plait.net.ovs.openflow_link import SwitchUnavailable
from plait.runtime.retry import Reconnect
from plait.wire.openflow.mods import FlushConnections

log = structlog.get_logger("plait.mappings")


class Mappings(Part):
    """Flushes the connections of removed translations from the connection tracker.

        the view --> present mappings --> kept on disk (`Number`, space "mapping") --removed from the view-->
        the switch has removed its flow --> flushed --> removed from the disk

    A mapping stays on disk until its connections are flushed. So translations that were removed while the
    agent was stopped, or while the switch could not be reached, are found by comparing, and flushed then.
    Flushing takes long: new mappings are recorded meanwhile, because they may be removed again before it
    ends.
    """

    def __init__(self, engine: Engine, conntrack: Conntrack) -> None:
        self._engine = engine
        self._conntrack = conntrack
        self._wake = asyncio.Event()
        self._waits_for_switch = False
        self._translations = Translations(engine.view)
        self._touched: set[Key] = set()
        self._new: set[Mapping] = set()
        """In the view since a moment ago, and not on disk yet."""
        self._gone: set[Mapping] = set()
        """Gone from the view, and not forgotten yet."""
        self._is_forgetting = False

    async def run(self) -> None:
        """Run for ever."""
        # Before the gate opens, a mapping may be missing only because the view is not complete yet.
        await self._engine.gate.opened()
        self._compare_with_saved()
        reconnect = Reconnect()
        while True:
            self._wake.clear()
            self._update()
            self._save_new_mappings()
            gone = frozenset(self._gone)
            # Flows that the switch still has would bring flushed connections back.
            self._waits_for_switch = bool(gone) and not self._engine.is_in_step
            if gone and not self._waits_for_switch:
                # Begin a new set: a mapping that returns and is removed again meanwhile is flushed once more.
                self._gone = set()
                self._is_forgetting = True
                try:
                    await self._flush_connections(gone)
                except SwitchUnavailable as error:
                    log.warning(
                        "conntrack entries of removed NAT mappings can't be flushed, trying again",
                        reason=str(error),
                    )
                    self._gone.update(mapping for mapping in gone if mapping not in self._translations)
                    await reconnect.pause()
                    continue
                finally:
                    self._is_forgetting = False
                reconnect.connected()
            await self._wake.wait()

    def confirmed(self) -> None:
        """Continue with mappings that waited for the switch to remove their flows."""
        if self._waits_for_switch:
            self._wake.set()

    def _on_dirty(self, dirty: set[Key]) -> None:
        if touched := self._translations.touched_by(dirty):
            self._touched |= touched
            self._wake.set()
            if self._is_forgetting:
                # An address may come and go before the switch has answered.
                self._update()

    def _compare_with_saved(self) -> None:
        """Compare all translations with the saved ones, and watch the view from now on."""
        self._engine.on_dirty(self._on_dirty)
        now = self._translations.update(mapping_owners(self._engine.view))
        kept = self._saved_mappings()
        self._new = now - kept
        self._gone = set(kept - now)

    def _update(self) -> None:
        """Note the translations that were added or removed."""
        touched, self._touched = self._touched, set()
        changed = self._translations.update(touched)
        now = {mapping for mapping in changed if mapping in self._translations}
        self._new |= now - self._gone
        self._gone = (self._gone - now) | (changed - now)

    def _is_zone_in_use(self, flush: FlushConnections) -> bool:
        """Whether the zone is a present port's, or shared. The zone of a removed port is flushed whole
        (`Zones`)."""
        held = (
            attachment.ofport
            for attachment in self._engine.view.all(Attachment)
            if attachment.ofport <= LAST_PORT
        )
        return flush.zone is None or flush.zone >= FIRST_SHARED_ZONE or flush.zone in map(nat_zone, held)

    def _saved_mappings(self) -> frozenset[Mapping]:
        texts = (number.owner for number in self._engine.view.numbers(MAPPING))
        return frozenset(mapping for text in texts if (mapping := _decode_mapping(text)) is not None)

    def _save_new_mappings(self) -> None:
        numbers, self._new = [Number(MAPPING, encode_mapping(mapping), 0) for mapping in self._new], set()
        self._engine.change(Change(Number, number.id, number) for number in numbers)

    async def _flush_connections(self, gone: frozenset[Mapping]) -> None:
        connections = {
            flush for mapping in gone for flush in mapping.connections if self._is_zone_in_use(flush)
        }

        def still_gone() -> set[FlushConnections]:
            self._save_new_mappings()
            return connections

        refused = await self._conntrack.delete(still_gone)
        for error in refused:
            log.warning(
                "switch refuses to flush the conntrack entries of a removed NAT mapping", reason=error.text
            )
            self._engine.faults.set("translations", fault_kinds.STALE_NAT(error=error.text))
        if not refused:
            self._engine.faults.clear("translations")
            log.debug(
                "conntrack entries of removed NAT mappings flushed",
                mappings=sorted(mapping.owner for mapping in gone),
            )
        self._forget(
            mapping for mapping in gone if mapping not in self._translations and mapping not in self._gone
        )

    def _forget(self, mappings: Iterable[Mapping]) -> None:
        """Remove mappings from the disk."""
        ids = [f"{MAPPING}/{encode_mapping(mapping)}" for mapping in mappings]
        self._engine.change(Change(Number, id, None) for id in ids)


def _decode_mapping(text: str) -> Mapping | None:
    try:
        return decode_mapping(text)
    except msgspec.DecodeError as error:
        log.warning("saved NAT mapping is unreadable, skipping it", reason=str(error))
        return None


class RemovedBackends(Part):
    """Flushes clients' connections to dead or removed backends: see `apps/mappings.py`.

        a service or a backend's health changed --> find dead and removed backends
        --the switch has removed the flows to them--> flush their connections

    An agent does not know the changes that it missed while it was stopped. So it flushes the connections to
    all dead backends when it starts. Later changes are noted at once, because a backend may come and go
    during one flush.
    """

    def __init__(self, engine: Engine, conntrack: Conntrack) -> None:
        self._engine = engine
        self._conntrack = conntrack
        self._wake = asyncio.Event()
        self._led_to: dict[str, frozenset[FlushConnections]] = {}
        self._served: dict[str, ServiceState] = {}
        self._gone: set[FlushConnections] = set()
        self._flushing: set[FlushConnections] = set()
        engine.on_dirty(self._on_dirty)

    async def run(self) -> None:
        """Run for ever."""
        # Before the gate opens, a backend may look dead only because it is not read yet.
        await self._engine.gate.opened()
        ids = [service.id for service in self._engine.view.all(Service)]
        for id in ids:
            self._gone |= udp_connections(Lens(self._engine.view), id, living=False)
            self._note_backends(id)
        self._note_dead_backends(ids)
        reconnect = Reconnect()
        while True:
            await self._engine.switch_idle()
            self._wake.clear()
            if self._gone and self._engine.is_in_step:
                try:
                    await self._flush_connections()
                except SwitchUnavailable as error:
                    log.warning(
                        "conntrack entries of removed backends can't be flushed, trying again",
                        reason=str(error),
                    )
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
                self._note_backends(id)
            elif kind == "backend health":
                touched.add(id.partition("/")[0])
            elif kind == "station" and has_backends:
                backends = self._engine.view.members_of(Backend, "backends of port", id)
                touched.update(backend.service for backend in backends)
            elif kind == "host":
                touched.update(service.id for service in self._engine.view.all(Service))
        if touched and self._engine.gate.is_open:
            self._note_dead_backends(touched)
            self._wake.set()

    def _note_backends(self, id: str) -> None:
        """Note the connections to removed backends, and drop those to backends that were added again."""
        was, is_now = self._served.pop(id, None), service_snapshot(Lens(self._engine.view), id)
        if is_now is not None:
            self._served[id] = is_now
        if was is not None:
            self._gone.update(removed_backend_connections(was, is_now, self._served.values()))
        if (self._gone or self._flushing) and is_now is not None:
            self._keep(set(removed_backend_connections(is_now, was, ())))

    def _note_dead_backends(self, ids: Iterable[str]) -> None:
        """Note the connections to backends that have died, and drop those to backends that live again."""
        lens = Lens(self._engine.view)
        for id in ids:
            now = udp_connections(lens, id, living=True)
            self._gone |= self._led_to.pop(id, frozenset()) - now
            self._keep(now)
            if now:
                self._led_to[id] = now

    def _keep(self, connections: Set[FlushConnections]) -> None:
        """Don't flush for a backend that has returned: that would cut its new connections."""
        self._gone -= connections
        self._flushing -= connections

    async def _flush_connections(self) -> None:
        # Begin a new set: a backend that returns and goes again meanwhile is flushed once more.
        self._flushing, self._gone = self._gone, set()
        self._engine.faults.clear("removed backends")
        try:
            for error in await self._conntrack.delete(lambda: self._flushing):
                log.warning(
                    "switch refuses to flush the conntrack entries of a removed backend", reason=error.text
                )
                self._engine.faults.set("removed backends", fault_kinds.STALE_BACKEND(error=error.text))
            log.info("conntrack entries of removed backends flushed", connections=len(self._flushing))
        except SwitchUnavailable:
            self._gone |= self._flushing
            raise
        finally:
            self._flushing = set()
