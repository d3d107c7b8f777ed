"""Answer on-demand lookups of endpoints (questions), and watch the answers.

    a question --> its ports are followed --an endpoint has the subject--> the question ends, the port stays
                                          --no port has it--> the question stays open: its keys are watched

An open question enters the view only when it is repeated, so a scan changes few flows.

Each change of flows would empty the switch's cache. The address of a removed endpoint is looked up at once,
so that guests learn the MAC of its next holder.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from time import monotonic
from typing import NamedTuple

import structlog

from plait.agent.engine import Engine
from plait.agent.feeds.known_store import KnownStore
from plait.agent.feeds.reach import ReachFeed
from plait.agent.part import Part
from plait.apps.l2 import ways
from plait.apps.resolve import answers
from plait.features.on_demand.locations import Locations
from plait.features.on_demand.lookups import lookup_of
from plait.model.asking import About, Question
from plait.model.entities import Network
from plait.model.view.records import Change, Key
from plait.reach.api import Place
from plait.retry import Retry
from plait.store.api import StoreError

log = structlog.get_logger("plait.ask")

MAX_OPEN = 512
"""The limit of open questions that match no endpoint. Further ones are answered and then forgotten."""


class Standing(NamedTuple):
    """Ports and questions that are followed whether packets use them or not."""

    places: frozenset[Place] = frozenset()
    questions: frozenset[Question] = frozenset()


@dataclass(slots=True)
class Inquiry:
    """A question that is being answered, or is open. `places`: the ports that may answer it.

    `settled` is set after the first attempt, and `is_answered` if any has succeeded. `again`: the view has
    changed the lookup.
    """

    used_at: float
    task: asyncio.Task[None] | None = None
    places: frozenset[Place] = frozenset()
    is_answered: bool = False
    settled: asyncio.Event = field(default_factory=asyncio.Event)
    again: asyncio.Event = field(default_factory=asyncio.Event)


class Inquiries(Part):
    """The lookups in progress and the open ones. Call the methods only after `run` has started."""

    def __init__(self, engine: Engine, store: KnownStore, reach: ReachFeed) -> None:
        self._engine = engine
        self._store = store
        self._reach = reach
        self._inquiries: dict[Question, Inquiry] = {}
        self._open: set[Question] = set()
        """The questions that count for `MAX_OPEN`."""
        self._tasks = asyncio.TaskGroup()
        self.locations = Locations(engine, store, reach, on_lost=self._ask_for_heir)
        self.standing = Standing()
        engine.on_dirty(self._on_dirty, endpoints=False)

    @property
    def all(self) -> Mapping[Question, Inquiry]:
        return self._inquiries

    async def run(self) -> None:
        """Run for ever; begin with the open questions of the last view."""
        async with self._tasks:
            for question in self._engine.view.all(Question):
                self._inquire(question)
            await self.locations.run()

    async def answer(self, question: Question) -> list[Key] | None:
        """Wait for a question's answer, and return its keys in the view; None if the store is unavailable."""
        if question.about is not About.SERVICE and not self.locations.owns(question.network):
            if self._reach.follows(question.network):
                await self._reach.complete(question.network)
            return self._holders(question)
        if holders := self._holders(question):
            return holders
        inquiry = self._inquire(question)
        if inquiry.is_answered:
            self._engine.change([Change(Question, question.id, question)])
        await inquiry.settled.wait()
        if not inquiry.is_answered:
            return None
        return [Key("question", question.id), *(Key("station", port) for _, port in inquiry.places)]

    def ask_first(self, questions: Iterable[Question], then: Callable[[], object]) -> bool:
        """Return whether the view may lack the answer to a question; if so, call `then` once it has all."""
        missing = [
            each for each in questions if self.locations.owns(each.network) and not self._holders(each)
        ]

        async def ask() -> None:
            if None not in await asyncio.gather(*map(self.answer, missing)):
                then()

        if missing:
            self._tasks.create_task(ask(), name="questions")
        return bool(missing)

    def keep(self, standing: Standing) -> None:
        """Follow these ports and questions, whether packets use them or not."""
        self.standing = standing
        self.locations.use(standing.places)
        for question in standing.questions:
            self._inquire(question)

    async def settled(self) -> None:
        """Return when the view has all current answers and ports, or the store is unavailable."""
        for inquiry in list(self._inquiries.values()):
            await inquiry.settled.wait()
        await self.locations.read(self.locations.used_at)

    def close(self, questions: Iterable[Question]) -> list[Change]:
        """End these inquiries, and return the changes that take them out of the view."""
        changes = []
        for question in questions:
            inquiry = self._inquiries.pop(question)
            inquiry.settled.set()
            self._open.discard(question)
            if inquiry.task is not None and inquiry.task is not asyncio.current_task():
                inquiry.task.cancel()
            if self._engine.view.get(Question, question.id) is not None:
                changes.append(Change(Question, question.id, None))
        return changes

    def _on_dirty(self, dirty: set[Key]) -> None:
        kinds = {key.kind for key in dirty} if self._inquiries else set()
        if kinds & {"asking", "subnets", "backends"}:
            for question, inquiry in self._inquiries.items():
                read = Key("subnets", question.network), Key("backends", question.subject)
                if "asking" in kinds or not dirty.isdisjoint(read):
                    inquiry.again.set()

    def _holders(self, question: Question) -> list[Key]:
        """Return the endpoints in the view that have the address or MAC of a question."""
        network, flows = self._engine.view.get(Network, question.network), self._engine.compiler.flows
        if network is None or question.about not in (About.ADDRESS, About.MAC):
            return []
        of_subject = (answers if question.about is About.ADDRESS else ways)(network.vni, question.subject)
        return [flows[key].owner for key in of_subject if key in flows and flows[key].owner.kind == "station"]

    def _ask_for_heir(self, network: str, address: str) -> None:
        """Look up an address whose endpoint was removed, because guests must learn its next holder's MAC."""
        if len(self._inquiries) < MAX_OPEN + len(self.standing.questions):
            self._inquire(Question(network, About.ADDRESS, address))

    def _inquire(self, question: Question) -> Inquiry:
        inquiry = self._inquiries.get(question)
        if inquiry is None:
            inquiry = self._inquiries[question] = Inquiry(monotonic())
            inquiry.task = self._tasks.create_task(self._follow(question, inquiry), name=question.id)
        inquiry.used_at = monotonic()
        return inquiry

    async def _follow(self, question: Question, inquiry: Inquiry) -> None:
        """Answer a question, and again after each change of its keys while it stays open."""
        retry = Retry()
        while True:
            inquiry.again.clear()
            lookup = lookup_of(self._engine.view, question)
            try:
                found = await lookup.read(self._store)
                inquiry.places = self.locations.use(found.places)
                if await self.locations.read(inquiry.places):
                    inquiry.is_answered = True
                    if not self._stays_open(question):
                        break
                    inquiry.settled.set()
                    await lookup.changed(self._store, found.revision, or_else=inquiry.again)
                    retry.succeeded()
                    continue
            except StoreError as error:
                log.debug("the store can't be asked", question=question.id, reason=str(error))
            if not inquiry.is_answered and not self._is_needed(question):
                break
            inquiry.settled.set()
            await retry.pause()
        if changes := self.close([question]):
            self._engine.change(changes)

    def _is_needed(self, question: Question) -> bool:
        """Whether flows or other parts rely on a question's being open."""
        return question in self.standing.questions or self._engine.view.get(Question, question.id) is not None

    def _stays_open(self, question: Question) -> bool:
        if question.about is About.SERVICE:
            self._engine.change([Change(Question, question.id, question)])
        if question.about is About.SERVICE or question in self.standing.questions:
            return True
        if question.about is About.NAME or self._holders(question):
            return False
        if len(self._open) < MAX_OPEN or self._is_needed(question):
            self._open.add(question)
        return question in self._open
