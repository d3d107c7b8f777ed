"""Answer on-demand lookups of endpoints (questions), and watch the answers.

    a question --> its ports are followed --an endpoint has the subject--> the question ends, the port stays
                                          --no port has it--> the question stays open: its keys are watched

An open question enters the view only when it is repeated, so a scan changes few flows.

Each change of flows would empty the switch's cache. The address of a removed endpoint is looked up at once,
so that guests learn the MAC of its next holder.

The locations of single ports, followed in the store and passed to the view: one watch for each.

Rule 1: the record with the highest rank among those of live hosts counts, as in every reach plane.
Rule 2: a port's endpoint in the view stays as it is until its records are read, and while the store is
unavailable.

A missing endpoint is watched, not cached for a time, because a timeout would hide a new endpoint from rules
that deny it.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from contextlib import aclosing
from dataclasses import dataclass, field
from time import monotonic
from typing import NamedTuple

import structlog

from plait.agent.engine import Engine
from plait.agent.feeds.known_store import KnownStore
from plait.agent.feeds.reach import ReachFeed
from plait.agent.part import Part
from plait.apps.l2 import forwarding_keys
from plait.apps.resolve import responder_keys
from plait.features.on_demand.lookups import lookup_of
from plait.model.entities import Endpoint, LiveHost, Network, Port
from plait.model.networks.lookups import LookupKind, OnDemandNetwork, Question
from plait.model.view.records import Change, Key
from plait.model.view.screening import confined_hosts
from plait.reach.api import Place
from plait.reach.records import rank_of
from plait.reach.watch_events import endpoint_at
from plait.runtime.retry import Retry
from plait.store import keys
from plait.store.api import StoreError
from plait.store.follow import Changes, Full, SharedSnapshots, Unavailable, follow, read_together

log = structlog.get_logger("plait.ask")

MAX_OPEN = 512
"""The limit of open questions that match no endpoint. Further ones are answered and then forgotten."""


@dataclass(slots=True)
class _Followed:
    """`records`: by key; None until they are read. `settled`: they are in the view, or can't be read."""

    task: asyncio.Task[None] | None = None
    records: dict[str, Endpoint] | None = None
    is_in_view: bool = False
    settled: asyncio.Event = field(default_factory=asyncio.Event)


class Locations:
    """The watched ports, whose locations are passed to the view.

    `used_at`: the followed ports, and when each was used last. `on_lost` gets the network and each address
    that an endpoint has no longer. `on_found` gets an endpoint that was read, before it is compiled.
    """

    def __init__(
        self, engine: Engine, store: KnownStore, reach: ReachFeed, *, on_lost: Callable[[str, str], None]
    ) -> None:
        self._engine = engine
        self._store = store
        self._reach = reach
        self._on_lost = on_lost
        self._refusals = engine.faults.refusals("ask")
        self._followed: dict[Place, _Followed] = {}
        self._new: set[Place] = set()
        self._changed: set[Place] = set()
        self._wake = asyncio.Event()
        self.used_at: dict[Place, float] = {}
        self.on_found: Callable[[Endpoint], None] = lambda endpoint: None

    def owns(self, network: str) -> bool:
        """Whether the view's endpoints of a network come from here, and not from the reach planes."""
        return self._engine.view.get(OnDemandNetwork, network) is not None and not self._reach.follows(
            network
        )

    def use(self, places: Iterable[Place]) -> frozenset[Place]:
        """Watch those ports that are in networks with on-demand lookup, and return them."""
        asked = frozenset(
            place for place in places if self._engine.view.get(OnDemandNetwork, place[0]) is not None
        )
        for place in asked:
            self.used_at[place] = monotonic()
            if place not in self._followed:
                self._followed[place] = _Followed()
                self._new.add(place)
                self._wake.set()
        return asked

    async def read(self, places: Iterable[Place]) -> bool:
        """Return when the view has these followed ports; False if the store is unavailable."""
        followed = [self._followed[place] for place in places if place in self._followed]
        for each in followed:
            await each.settled.wait()
        return all(each.is_in_view for each in followed)

    def forget(self, places: list[Place]) -> None:
        """Stop following these ports; their endpoints stay in the view."""
        for place in places:
            del self.used_at[place]
            self._refusals.forget_all(keys.reach.prefix(*place))
            followed = self._followed.pop(place)
            followed.settled.set()
            if followed.task is not None:
                followed.task.cancel()

    def compare_all(self) -> None:
        """Compare the view with all records, because hosts have changed, or another feed has written."""
        self._changed.update(self._followed)
        self._wake.set()

    async def run(self) -> None:
        """Run for ever."""
        async with asyncio.TaskGroup() as tasks:
            while True:
                await self._wake.wait()
                self._wake.clear()
                new, self._new = self._new & self._followed.keys(), set()
                is_any_known = any(self._engine.view.get(Endpoint, port) for _, port in new)
                read = self._store.snapshots if is_any_known else self._store.additions
                first = read_together(read, (keys.reach.prefix(*place) for place in new))
                for place in new:
                    following = self._follow(place, first[keys.reach.prefix(*place)])
                    self._followed[place].task = tasks.create_task(following, name=f"port {place[1]}")
                changed, self._changed = self._changed & self._followed.keys(), set()
                self._take_in({place: self._followed[place] for place in changed})

    async def _follow(self, place: Place, first: SharedSnapshots) -> None:
        async with aclosing(follow(self._store, keys.reach.prefix(*place), first=first)) as news:
            async for item in news:
                match item:
                    case Full(_, items):
                        self._note(place, items)
                        # The watch misses nothing if it begins later, and packets wait for the flows.
                        await self._engine.switch_idle()
                    case Changes(items=changed):
                        self._note(place, changed)
                    case Unavailable():
                        self._followed[place].settled.set()

    def _note(self, place: Place, values: Mapping[str, bytes | None]) -> None:
        followed = self._followed[place]
        found = {key: endpoint_at(key, value, self._refusals) for key, value in values.items()}
        followed.records = {key: each for key, each in {**(followed.records or {}), **found}.items() if each}
        if not followed.is_in_view and (winner := self._winner(followed.records.values())):
            self.on_found(winner)
        self._changed.add(place)
        self._wake.set()

    def _take_in(self, changed: Mapping[Place, _Followed]) -> None:
        view = self._engine.view
        changes, lost, own = [], [], set[Key]()
        for (network, port), followed in changed.items():
            if followed.records is None:
                continue
            followed.is_in_view = True
            followed.settled.set()
            before, after = view.get(Endpoint, port), self._winner(followed.records.values())
            if before != after and self.owns(network):
                changes.append(Change(Endpoint, port, after))
                lost += [(network, each) for each in _addresses(before) - _addresses(after)]
                if before is None and view.get(Port, port) is not None:
                    own.add(Key("port", port))
        if changes:
            self._engine.change(changes)
            # A port that moves here takes over the learned addresses in its former host's record.
            self._engine.notify_watchers(own)
        for network, address in lost:
            self._on_lost(network, address)

    def _winner(self, records: Iterable[Endpoint]) -> Endpoint | None:
        view = self._engine.view
        living = (each for each in records if each.host == view.host or view.get(LiveHost, each.host))
        confined = confined_hosts(view)
        return max((record for record in living if record.host not in confined), key=rank_of, default=None)


def _addresses(endpoint: Endpoint | None) -> set[str]:
    return set() if endpoint is None else set(endpoint.ips)


class PinnedLookups(NamedTuple):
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

    is_vital = True

    def __init__(self, engine: Engine, store: KnownStore, reach: ReachFeed) -> None:
        self._engine = engine
        self._store = store
        self._reach = reach
        self._inquiries: dict[Question, Inquiry] = {}
        self._open: set[Question] = set()
        """The questions that count for `MAX_OPEN`."""
        self._tasks = asyncio.TaskGroup()
        self.locations = Locations(engine, store, reach, on_lost=self._ask_for_heir)
        self.standing = PinnedLookups()
        engine.on_dirty(self._on_dirty, "asking", "subnets", "backends")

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
        if question.about is not LookupKind.SERVICE and not self.locations.owns(question.network):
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

    def keep(self, standing: PinnedLookups) -> None:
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
        if network is None or question.about not in (LookupKind.ADDRESS, LookupKind.MAC):
            return []
        of_subject = (responder_keys if question.about is LookupKind.ADDRESS else forwarding_keys)(
            network.vni, question.subject
        )
        return [flows[key].owner for key in of_subject if key in flows and flows[key].owner.kind == "station"]

    def _ask_for_heir(self, network: str, address: str) -> None:
        """Look up an address whose endpoint was removed, because guests must learn its next holder's MAC."""
        if len(self._inquiries) < MAX_OPEN + len(self.standing.questions):
            self._inquire(Question(network, LookupKind.ADDRESS, address))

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
                log.debug("on-demand lookup in the store failed", question=question.id, reason=str(error))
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
        if question.about is LookupKind.SERVICE:
            self._engine.change([Change(Question, question.id, question)])
        if question.about is LookupKind.SERVICE or question in self.standing.questions:
            return True
        if question.about is LookupKind.NAME or self._holders(question):
            return False
        if len(self._open) < MAX_OPEN or self._is_needed(question):
            self._open.add(question)
        return question in self._open
