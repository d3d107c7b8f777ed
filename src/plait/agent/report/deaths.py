"""Write the times at which agents of other hosts died, for operators: the store has no clock.

Rule 1: the next host with an agent, by name, writes the time, and whether the switch still answers.
Rule 2: the same host removes it if the death was only a suspicion, as gossip may have.
"""

import asyncio
import time

import structlog

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.intent.cluster.silent_hosts import note_silence
from plait.model.entities import LiveHost
from plait.model.view.records import Key
from plait.store.api import Store, StoreError

log = structlog.get_logger("plait.deaths")


class Deaths(Part):
    """Follows which hosts leave the view of `engine`."""

    def __init__(self, engine: Engine, store: Store) -> None:
        self._engine = engine
        self._store = store
        self._events: asyncio.Queue[tuple[str, float | None, bool]] = asyncio.Queue()
        self._noted: set[str] = set()
        engine.on_dirty(self._on_dirty, endpoints=False)

    async def run(self) -> None:
        """Run for ever."""
        while True:
            host, since, is_unattended = await self._events.get()
            if since is None and host in self._noted:
                self._noted.remove(host)
            elif since is not None and self._is_next(host):
                self._noted.add(host)
            else:
                continue
            try:
                await note_silence(self._store, host, since, is_unattended=is_unattended)
            except StoreError as error:
                log.info("death of a host was not noted", host=host, reason=str(error))

    def _on_dirty(self, dirty: set[Key]) -> None:
        view = self._engine.view
        for key in dirty:
            if key.kind == "host" and key.id != view.host:
                live = view.get(LiveHost, key.id)
                is_unattended = live is not None and live.is_unattended
                self._events.put_nowait(
                    (key.id, time.time() if live is None or is_unattended else None, is_unattended)
                )

    def _is_next(self, host: str) -> bool:
        """Whether this host follows `host`; those outside of the cluster have no agent, and no version."""
        living = {
            each.name for each in self._engine.view.all(LiveHost) if each.version and not each.is_unattended
        }
        if host in living:
            return False
        behind = [name for name in living if name > host]
        return min(behind or living, default="") == self._engine.view.host
