"""The resolver's entries, derived from the view, and again when a record that they depend on changes."""

from collections.abc import Callable, Collection
from itertools import islice

from plait.agent.engine import Engine
from plait.dns.entries import CLIENT, Entry, EntryChange, EntryKey
from plait.dns.from_view import entry_of, key_of, source_of
from plait.model.view.lens import Lens
from plait.model.view.readers import Readers
from plait.model.view.records import Key

PORTION = 200
"""Entries worked out in one turn: some milliseconds."""


class EntryFeed:
    """The feed of the resolver's entries. `on_stale` is called when entries must be derived again."""

    def __init__(self, engine: Engine, on_stale: Callable[[], None]) -> None:
        self._engine = engine
        self._on_stale = on_stale
        self._entries: dict[EntryKey, Entry] = {}
        self._readers: Readers[EntryKey] = Readers()
        self._stale: dict[EntryKey, None] = {}
        engine.on_dirty(self._on_dirty)

    def mark_all_stale(self) -> None:
        """Derive all entries again."""
        view = self._engine.view
        self._stale.update(dict.fromkeys(EntryKey(CLIENT, ofport) for ofport in view.sets("ofport")))
        self._on_dirty(list(view.owners()))

    def everything(self) -> list[EntryChange]:
        """Return all entries as they were derived last."""
        return [EntryChange(*key, entry) for key, entry in self._entries.items()]

    @property
    def is_stale(self) -> bool:
        return bool(self._stale)

    def changes(self) -> list[EntryChange]:
        """Derive a portion of the stale entries again, and return those that differ."""
        different = []
        for key in list(islice(self._stale, PORTION)):
            del self._stale[key]
            lens = Lens(self._engine.view)
            entry = entry_of(lens, key)
            # Leave out the records with this entry's own name: their changes are noticed anyway.
            lens.reads.discard(source_of(key))
            self._readers.remember(key, lens.reads)
            if entry != self._entries.get(key):
                different.append(EntryChange(*key, entry))
                if entry is None:
                    del self._entries[key]
                else:
                    self._entries[key] = entry
        return different

    def _on_dirty(self, dirty: Collection[Key]) -> None:
        for key in dirty:
            if (own := key_of(key)) is not None:
                self._stale[own] = None
        self._stale.update(dict.fromkeys(self._readers.of(dirty)))
        if self._stale:
            self._on_stale()
