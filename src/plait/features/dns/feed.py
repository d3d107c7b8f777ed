"""The input of a resolver: entries, derived again when their records change, and on-demand lookups."""

import asyncio
from collections.abc import Callable, Collection
from ipaddress import ip_address
from itertools import islice
from time import monotonic

from plait.agent.engine import Engine
from plait.features.dns.resolver.entries import CLIENT, Entry, EntryChange, EntryKey
from plait.features.dns.resolver.from_view import entry_of, key_of, source_of
from plait.features.dns.resolver.held_queries import Ask
from plait.features.dns.resolver.name_index import PLAIN_NAME
from plait.features.dns.resolver.network_names import TASKS
from plait.features.on_demand.inquiries import Inquiries
from plait.model.asking import About, Question
from plait.model.dns_names import names_of_service
from plait.model.services import Service
from plait.model.view.lens import Lens
from plait.model.view.readers import Readers
from plait.model.view.records import Key
from plait.protocols.token_buckets import TokenBuckets

PORTION = 200
"""Entries worked out in one turn: some milliseconds."""

QUERIES_PER_S = 500
"""Queries of one endpoint for which the store is read; further ones get the names that are known."""

_TASKS = f"{TASKS.decode()}."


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


class NameLookups:
    """Validates the resolver's lookups, because the resolver parses untrusted packets, and answers them.

    Names are not watched, because any name may be an alias, `example.org` too. Each is looked up at most once
    a second, so a new endpoint with a name that was just looked up is found a second later.
    """

    def __init__(self, engine: Engine, inquiries: Inquiries) -> None:
        self._engine = engine
        self._inquiries = inquiries
        self._allowance = TokenBuckets(QUERIES_PER_S, 1 / QUERIES_PER_S)

    async def answer(self, ask: Ask) -> bool:
        """Return when the view has all endpoints that answer; False if it can't have them."""
        port = self._engine.view.port_at(ask.client)
        if port is None or not all(map(_is_plain, ask.questions)):
            return False
        if not self._allowance.take(str(ask.client), monotonic()):
            return False
        questions = [*ask.questions, *(each for asked in ask.questions for each in self._for_backends(asked))]
        return None not in await asyncio.gather(*map(self._inquiries.answer, questions))

    def _for_backends(self, question: Question) -> list[Question]:
        """Return the question for a service, if a name is that of its backends."""
        if not question.subject.startswith(_TASKS):
            return []
        return [
            Question(question.network, About.SERVICE, each.id)
            for each in self._engine.view.members("services", question.network).values()
            if isinstance(each, Service) and question.subject.removeprefix(_TASKS) in names_of_service(each)
        ]


def _is_plain(question: Question) -> bool:
    """Whether a question is for a name, or for an address in canonical form."""
    if question.about is About.NAME:
        return PLAIN_NAME.fullmatch(question.subject) is not None
    try:
        is_canonical = str(ip_address(question.subject)) == question.subject and "%" not in question.subject
    except ValueError:
        return False
    return question.about is About.ADDRESS and is_canonical
