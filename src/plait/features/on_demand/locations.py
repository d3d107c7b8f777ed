"""The locations of single ports, followed in the store and passed to the view: one watch for each.

Rule 1: the record with the highest rank among those of live hosts counts, as in every reach plane.
Rule 2: a port's endpoint in the view stays as it is until its records are read, and while the store is
unavailable.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from contextlib import aclosing
from dataclasses import dataclass, field
from time import monotonic

from plait.agent.engine import Engine
from plait.agent.feeds.known_store import KnownStore
from plait.agent.feeds.reach import ReachFeed
from plait.model.asking import Asking
from plait.model.entities import Endpoint, LiveHost, Port
from plait.model.view.records import Change, Key
from plait.reach.api import Place
from plait.reach.records import rank_of
from plait.reach.watch_events import endpoint_at
from plait.store import keys
from plait.store.follow import Changes, Full, Together, Unavailable, follow, read_together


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
        return self._engine.view.get(Asking, network) is not None and not self._reach.follows(network)

    def use(self, places: Iterable[Place]) -> frozenset[Place]:
        """Watch those ports that are in networks with on-demand lookup, and return them."""
        asked = frozenset(place for place in places if self._engine.view.get(Asking, place[0]) is not None)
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
            self._refusals.forget_all(keys.reach_of_port(*place))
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
                first = read_together(read, (keys.reach_of_port(*place) for place in new))
                for place in new:
                    following = self._follow(place, first[keys.reach_of_port(*place)])
                    self._followed[place].task = tasks.create_task(following, name=f"port {place[1]}")
                changed, self._changed = self._changed & self._followed.keys(), set()
                self._take_in({place: self._followed[place] for place in changed})

    async def _follow(self, place: Place, first: Together) -> None:
        async with aclosing(follow(self._store, keys.reach_of_port(*place), first=first)) as news:
            async for item in news:
                match item:
                    case Full(_, items):
                        self._note(place, items)
                        # The watch misses nothing if it begins later, and packets wait for the flows.
                        await self._engine.switch_idle()
                    case Changes(_, changes):
                        self._note(place, {change.key: change.value for change in changes})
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
        return max(living, key=rank_of, default=None)


def _addresses(endpoint: Endpoint | None) -> set[str]:
    return set() if endpoint is None else set(endpoint.ips)
