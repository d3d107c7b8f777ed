"""Flush the connections of removed translations from the connection tracker.

    the view --> present mappings --> kept on disk (`Number`, space "mapping") --removed from the view-->
    the switch has removed its flow --> flushed --> removed from the disk

A mapping stays on disk until its connections are flushed. So translations that were removed while the agent
was stopped, or while the switch could not be reached, are found by comparing, and flushed then. Flushing
takes long: new mappings are recorded meanwhile, because they may be removed again before it ends.
"""

import asyncio

import msgspec
import structlog

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.agent.switch.conntrack import Conntrack
from plait.apps.mappings import Mapping, Translations, mapping_of, owners, text_of
from plait.flows.zones import FIRST_SHARED, LAST_PORT, nat_zone
from plait.model.view.records import Attachment, Change, Key, Number
from plait.model.view.view import MAPPING
from plait.net.openflow_link import SwitchUnavailable
from plait.retry import Reconnect
from plait.wire.openflow.mods import FlushConnections

log = structlog.get_logger("plait.mappings")


class Mappings(Part):
    """`confirmed`: the switch took what was sent."""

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
        self._begin()
        reconnect = Reconnect()
        while True:
            self._wake.clear()
            self._update()
            self._keep()
            gone = frozenset(self._gone)
            self._waits_for_switch = bool(gone) and not self._is_switch_in_step
            if gone and not self._waits_for_switch:
                # Begin a new set: a mapping that returns and is removed again meanwhile is flushed once more.
                self._gone = set()
                self._is_forgetting = True
                try:
                    await self._forget(gone)
                except SwitchUnavailable as error:
                    log.warning("translations can't be forgotten, trying again", reason=str(error))
                    self._gone.update(each for each in gone if each not in self._translations)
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

    def _begin(self) -> None:
        """Compare all translations with the saved ones, and watch the view from now on."""
        self._engine.on_dirty(self._on_dirty)
        now = self._translations.update(owners(self._engine.view))
        kept = self._kept()
        self._gone = set(kept - now)
        self._new = now - kept

    def _update(self) -> None:
        """Note the translations that were added or removed."""
        touched, self._touched = self._touched, set()
        changed = self._translations.update(touched)
        now = {each for each in changed if each in self._translations}
        self._new |= now - self._gone
        self._gone = (self._gone - now) | (changed - now)

    @property
    def _is_switch_in_step(self) -> bool:
        """Whether the switch has removed the flows: they would bring flushed connections back."""
        return not self._engine.behind and not self._engine.switch.pending

    def _is_zone_in_use(self, flush: FlushConnections) -> bool:
        """Whether the zone is a present port's, or shared. The zone of a removed port is flushed whole
        (`zones.py`)."""
        held = (each.ofport for each in self._engine.view.all(Attachment) if each.ofport <= LAST_PORT)
        return flush.zone is None or flush.zone >= FIRST_SHARED or flush.zone in map(nat_zone, held)

    def _kept(self) -> frozenset[Mapping]:
        texts = (each.owner for each in self._engine.view.numbers(MAPPING))
        return frozenset(mapping for text in texts if (mapping := _read(text)) is not None)

    def _keep(self) -> None:
        numbers, self._new = [Number(MAPPING, text_of(each), 0) for each in self._new], set()
        if numbers:
            self._engine.change(Change(Number, each.id, each) for each in numbers)

    async def _forget(self, gone: frozenset[Mapping]) -> None:
        connections = {flush for each in gone for flush in each.connections if self._is_zone_in_use(flush)}

        def still_gone() -> set[FlushConnections]:
            self._keep()
            return connections

        refused = await self._conntrack.delete(still_gone)
        for error in refused:
            log.warning("connections of a translation can't be flushed", reason=error.text)
            text = f"connections of a removed NAT rule stay open ({error.text}): restart their endpoints"
            self._engine.faults.set("translations", text, is_warning=True)
        if not refused:
            self._engine.faults.clear("translations")
            log.info("translations forgotten", mappings=sorted(each.owner for each in gone))
        forgotten = [each for each in gone if each not in self._translations and each not in self._gone]
        self._engine.change(Change(Number, f"{MAPPING}/{text_of(each)}", None) for each in forgotten)


def _read(text: str) -> Mapping | None:
    try:
        return mapping_of(text)
    except msgspec.DecodeError as error:
        log.warning("translation on disk is unreadable and left out", reason=str(error))
        return None
