"""The view of one host and its store, continued from where the last run left them."""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from typing import Protocol

import structlog

from plait.agent.engine import Engine
from plait.agent.feeds.known_store import KnownStore
from plait.agent.last_view import from_disk, known_from_disk, known_to_disk, records_of, to_disk
from plait.agent.options.config import Config
from plait.agent.part import Part
from plait.model.entities import Entity, Port
from plait.model.view.records import Change, RemotePrefix
from plait.model.view.view import ZONE
from plait.reach.opening import Plane
from plait.retry import LAST_RETRY_S
from plait.store import keys
from plait.store.api import KeyAt, Store

log = structlog.get_logger("plait.agent")


class LastView(Protocol):
    """The state cache, in which a view's records outlive the process; see `last_view.py`."""

    @property
    def problem(self) -> str | None:
        """Why records can't be saved; None if they can."""
        ...

    def load(self) -> Mapping[str, bytes]: ...

    def save(self, changes: Iterable[tuple[str, bytes | None]]) -> None: ...


class RecalledView(Part):
    """An `engine` whose changes are saved, and its `store`, which refuses to be another one.

    `boot` names the host's present boot; `claim`: see `KnownStore`. `on_closed` gets the reason
    for an unknown store.
    """

    def __init__(
        self,
        config: Config,
        store: Store,
        last_view: LastView,
        *,
        boot: str,
        claim: KeyAt | None,
        on_closed: Callable[[str], None],
    ) -> None:
        self._config = config
        self._last_view = last_view
        self._is_recalled = False
        self._is_whole = False
        self._is_unsaved = asyncio.Event()
        self.engine = Engine(config.host, self._remember)
        self.store = KnownStore(
            store,
            config.host,
            boot=boot,
            claim=claim,
            needed_keys=self._needed_keys,
            on_written=lambda: self._remember(()),
            on_closed=on_closed,
        )

    def recall(self) -> bool:
        """Restore the view from the state cache. Return True if that can substitute for the store."""
        records = self._last_view.load()
        self.store.known = known_from_disk(records)
        changes = list(from_disk(records))
        if Plane.EVPN not in self._config.reach:
            # No plane would ever withdraw it.
            changes = [change for change in changes if change.type is not RemotePrefix]
        self.engine.change(changes)
        self._is_recalled = True
        self._is_whole = any(isinstance(change.value, Entity) for change in changes)
        if changes:
            log.info("last view read", records=len(changes), ports=self.engine.view.count(Port))
        return self._is_whole

    async def run(self) -> None:
        """Retry the saves that a full disk has refused, even without further changes, until cancelled."""
        while True:
            await self._is_unsaved.wait()
            self._is_unsaved.clear()
            await asyncio.sleep(LAST_RETRY_S)
            self._remember(())

    def _needed_keys(self) -> list[str]:
        """Return the keys of the view's records; without recalled intent, those of plugged ports."""
        view = self.engine.view
        if self._is_whole or self.engine.gate.is_open:
            return records_of(view)
        return [*records_of(view), *(keys.bound(view.host, each.owner) for each in view.numbers(ZONE))]

    def _remember(self, changes: Iterable[Change]) -> None:
        if self._is_recalled:
            self._last_view.save([*to_disk(changes), *known_to_disk(self.store.known)])
            self.engine.components.set("disk", self._last_view.problem or "ok")
            if self._last_view.problem:
                self._is_unsaved.set()
