"""A cache of values derived from the view. Each is kept until a record that it depends on changes."""

from collections.abc import Callable, Hashable
from typing import Generic, TypeVar

from plait.agent.engine import Engine
from plait.model.view.lens import Lens
from plait.model.view.readers import Readers
from plait.model.view.records import Key

K = TypeVar("K", bound=Hashable)
V = TypeVar("V")


class ViewCache(Generic[K, V]):
    """`work_out(lens, key)`, called again only when its answer may differ."""

    def __init__(self, engine: Engine, work_out: Callable[[Lens, K], V]) -> None:
        self._engine = engine
        self._work_out = work_out
        self._known: dict[K, V] = {}
        self._readers: Readers[K] = Readers()
        engine.on_dirty(self._on_dirty)

    def of(self, key: K) -> V:
        """Return the present value for `key`."""
        if key not in self._known:
            lens = Lens(self._engine.view)
            self._known[key] = self._work_out(lens, key)
            self._readers.remember(key, lens.reads)
        return self._known[key]

    def _on_dirty(self, dirty: set[Key]) -> None:
        for key in self._readers.of(dirty):
            del self._known[key]
            self._readers.remember(key, ())
