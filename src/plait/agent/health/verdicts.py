"""Write the health of this host's backends to the store.

    verdicts --differ from the stored records?--> one commit, if the port is still bound here and a backend

State, not history: this host corrects every record of its backends that differs from its verdict, also after
the store was restored from a backup. While the store is unavailable, the stored records stay in force.

If a port has moved, its new host checks it: the move changed the binding, on which our commit depends.
"""

from collections.abc import Mapping
from typing import NamedTuple

import structlog

from plait.agent.engine import Engine
from plait.agent.report.own_records import OwnRecords
from plait.model import codec
from plait.model.checks import Invalid
from plait.model.services import BackendHealth
from plait.model.view.records import Key
from plait.store import keys
from plait.store.api import Delete, Item, Put, Store, Write

log = structlog.get_logger("plait.health")


class Verdicts(OwnRecords[BackendHealth]):
    """The writer of the backends' health records."""

    WHAT = "health of backends"

    def __init__(self, engine: Engine, store: Store) -> None:
        super().__init__(store)
        self._engine = engine
        self._verdicts: dict[str, BackendHealth] = {}
        engine.on_dirty(self._on_dirty, endpoints=False)

    def put(self, health: BackendHealth) -> None:
        """Set a backend's verdict."""
        self._verdicts[health.id] = health
        self.set(health.id, health)

    def remove(self, id: str) -> None:
        """Remove a backend's verdict, because it is removed or not checked any more."""
        self._verdicts.pop(id, None)
        self.set(id, None)

    def _on_dirty(self, dirty: set[Key]) -> None:
        for kind, id in dirty:
            if kind == "backend health" and id in self._verdicts:
                health = self._verdicts[id]
                if self._engine.view.get(BackendHealth, id) != health:
                    self.set(id, health)

    def _depends_on(self, id: str) -> "_Place":
        return _Place.of(id, self._engine.view.host)

    def _due(self, id: str, record: BackendHealth | None, found: Mapping[str, Item]) -> Write | None:
        place = self._depends_on(id)
        stored = _decoded(found.get(place.health))
        is_ours = place.backend in found and place.bound in found
        if record is not None:
            return Put(place.health, codec.encode(record)) if is_ours and stored != record else None
        is_by_us = stored is not None and stored.host == self._engine.view.host
        is_left = is_ours or place.backend not in found
        return Delete(place.health) if is_by_us and is_left else None

    def _settled(self, id: str, record: BackendHealth | None, write: Write | None) -> None:
        if write is not None and record is not None:
            state = "backend is alive" if record.is_alive else "backend is dead"
            log.info(state, service=record.service, port=record.port, reason=record.reason or None)


class _Place(NamedTuple):
    """The keys that a verdict is about."""

    health: str
    backend: str
    bound: str

    @classmethod
    def of(cls, id: str, host: str) -> "_Place":
        service, _, port = id.partition("/")
        return cls(keys.backend_health(service, port), keys.backend(service, port), keys.bound(host, port))


def _decoded(item: Item | None) -> BackendHealth | None:
    """Return the stored record; None if there is none, or if it can't be read."""
    try:
        return None if item is None else codec.decode(BackendHealth, item.value)
    except Invalid:
        return None
