"""The agent's core, which turns records into flows. It is synchronous, and other tasks do the I/O.

Rule 1: every record enters through `change`, from any source; nothing else changes view, compiler or switch
state.
Rule 2: until `gate` opens, nothing is compiled: an incomplete view would remove valid flows.
Rule 3: every change is on disk soon after, so that an agent without a store starts from its state cache.
Rule 4: when more records have been removed than remain, the caches of pure functions are emptied.
"""

import asyncio
from collections.abc import Callable, Collection, Hashable, Iterable
from time import monotonic
from typing import Generic, TypeVar

from plait.agent.faults import Faults, OnFailure, raise_again
from plait.apps.catalogue import APPS_BY_KIND
from plait.compile import Compiler, Touched
from plait.flows.pipeline import DECIDING
from plait.model.entities import Endpoint, Port
from plait.model.recent import SPARE, forget_memos
from plait.model.view.indexes import Readers
from plait.model.view.lens import Lens
from plait.model.view.numbering import give_back, renumber
from plait.model.view.records import Attachment, Change, Claim, Key, KeyKind, LearnedAddresses, Subscription
from plait.model.view.view import View
from plait.reconcile.switch import SwitchState

PORTION = 200
"""Owners compiled in one turn: about 20 ms. `run` compiles the rest, so that neither this host's lease nor a
new port waits for thousands of others."""

MOMENT_S = 0.01
"""How long this host waits after a change before it does less urgent work: first packets go first."""

Remember = Callable[[Iterable[Change]], None]
Watcher = Callable[[set[Key]], None]

_OF_ENDPOINTS: frozenset[KeyKind] = frozenset({"station", "endpoints"})

K = TypeVar("K", bound=Hashable)
V = TypeVar("V")


class Gate:
    """Opens once, when no source is awaited any more. Until then a source may name further ones.

    The view is complete then: every source has delivered its whole content once. Deletions wait for the gate,
    never for a time.
    """

    def __init__(self) -> None:
        self._awaited: set[str] = set()
        self._complete: set[str] = set()
        self._opened = asyncio.Event()
        self._waiters: dict[str, asyncio.Event] = {}
        self._on_ready: Callable[[], None] = lambda: None
        self.on_open: Callable[[], None] = lambda: None

    @property
    def is_open(self) -> bool:
        return self._opened.is_set()

    @property
    def awaited(self) -> frozenset[str]:
        """The names of the missing sources, for people."""
        return frozenset(self._awaited)

    def on_ready(self, callback: Callable[[], None]) -> None:
        """Call `callback` when the last awaited source is complete."""
        self._on_ready = callback

    def wait_for(self, *sources: str) -> None:
        """Await `sources`, except those that are complete already: they would not report it again."""
        if not self.is_open:
            self._awaited.update(set(sources) - self._complete)

    def wait_again(self, source: str) -> None:
        """Await a source again that was complete, because it has more to deliver."""
        self._complete.discard(source)
        self.wait_for(source)

    def mark_complete(self, *sources: str) -> None:
        """Note that `sources` are complete."""
        if not self.is_open:
            self._complete.update(sources)
            self._stop_awaiting(sources)

    def drop(self, *sources: str) -> None:
        """Stop awaiting `sources`, which are not followed any more; if they are later, they begin again."""
        if not self.is_open:
            self._complete.difference_update(sources)
            self._stop_awaiting(sources)

    def _stop_awaiting(self, sources: Iterable[str]) -> None:
        if self._awaited.intersection(sources):
            self._awaited.difference_update(sources)
            for source in self._waiters.keys() & set(sources):
                self._waiters.pop(source).set()
            if not self._awaited:
                self._on_ready()

    def open(self) -> None:
        self._opened.set()
        self._complete.clear()
        self.on_open()

    async def opened(self) -> None:
        await self._opened.wait()

    async def completed(self, source: str) -> None:
        """Return as soon as the source is not awaited any more."""
        if source in self._awaited:
            await self._waiters.setdefault(source, asyncio.Event()).wait()


class Engine:
    """The view, its compiler and the switch's state. `remember` gets every change, to save it to disk.

    `changes` counts the calls of `change`: a caller compares two values to see whether the view has changed.
    `replacements` counts the compiles after which packets that passed may be dropped or go elsewhere: those
    that did more than to add flows by which others pass.
    `switch_rests` is set while nothing is sent to the switch. Less urgent work waits for it, so that the
    event loop reads the switch's answers first.
    """

    def __init__(self, host: str, remember: Remember = lambda _: None) -> None:
        self.view = View(host)
        self.compiler = Compiler(self.view)
        self.switch = SwitchState(self.compiler.flows, self.compiler.groups, self.compiler.meters)
        self.gate = Gate()
        self.faults = Faults(host)
        self.work = asyncio.Event()
        self.switch_rests = asyncio.Event()
        self.switch_rests.set()
        self.changes = 0
        self.replacements = 0
        self.received_at: dict[str, float] = {}
        self.on_endpoint: Callable[[str, Endpoint | None], None] = lambda port, endpoint: None
        self.on_compiled: Callable[[Touched], None] = lambda touched: None
        self.on_failure: OnFailure = raise_again
        self._remember = remember
        self._watchers: list[tuple[Watcher, frozenset[KeyKind], bool]] = []
        self._behind: dict[Key, None] = {}
        self._removals = 0
        self._is_opening = False
        self._more = asyncio.Event()

    def on_dirty(self, watcher: Watcher, *kinds: KeyKind, endpoints: bool = True) -> None:
        """Call `watcher` with the dirty keys after every change that touched one of `kinds`, or else any.

        The kinds "station" and "endpoints" come in bulk. It gets none of them without `endpoints`, or if it
        names only others.
        """
        wants_endpoints = not _OF_ENDPOINTS.isdisjoint(kinds) if kinds else endpoints
        self._watchers.append((watcher, frozenset(kinds), wants_endpoints))

    def wakes_on(self, *kinds: KeyKind) -> asyncio.Event:
        """Return an event that is set after every change that touches a key of these kinds."""
        event = asyncio.Event()
        if kinds:
            self.on_dirty(lambda dirty: event.set(), *kinds)
        return event

    def change(self, changes: Iterable[Change]) -> None:
        """Apply changes to the view, compile them, save them, and inform the listeners."""
        changes = [*(changes := list(changes)), *self._removed_with_port(changes)]
        if not changes:
            return
        for change in changes:
            self._removals += change.value is None
            if change.type is Port:
                self._note_time(change)
            elif change.type is Endpoint:
                self.on_endpoint(change.id, change.value if isinstance(change.value, Endpoint) else None)
        self.changes += 1
        dirty = self.view.apply(changes)
        if self._removals > SPARE and self._removals > self.view.size:
            self._removals = 0
            forget_memos()
        numbers = renumber(self.view, dirty, is_complete=self.gate.is_open or self._is_opening)
        dirty |= self.view.apply(numbers)
        self._remember([*changes, *numbers])
        if dirty and (self.gate.is_open or self._is_opening):
            self._compile(self.compiler.affected(dirty))
        # A port that is not plugged in is no endpoint yet, but the parts that plug and report need its
        # changes.
        dirty.update(Key("port", change.id) for change in changes if change.type in (Port, Attachment))
        self.notify_watchers(dirty)

    async def switch_idle(self) -> None:
        """Return a moment after the switch has received its flows. For work that no packet waits for."""
        await asyncio.sleep(MOMENT_S)
        await self.switch_rests.wait()

    def notify_watchers(self, dirty: set[Key]) -> None:
        """Notify the watchers of these keys."""
        if not (touched := {key.kind for key in dirty}):
            return
        others = {key for key in dirty if key.kind not in _OF_ENDPOINTS}
        for watcher, kinds, wants_endpoints in self._watchers:
            if kinds and kinds.isdisjoint(touched):
                continue
            if keys := dirty if wants_endpoints else others:
                try:
                    watcher(keys)
                except Exception as error:
                    self.on_failure(watcher, error)

    def open_gate(self) -> None:
        """The view is complete: compile all of it, then open; from now on every change is compiled."""
        if not self.gate.is_open and not self._is_opening:
            self._is_opening = True
            unneeded = give_back(self.view)
            self.view.apply(unneeded)
            self._remember(unneeded)
            self._compile(self.compiler.owners())
            self._open_when_compiled()

    async def run(self) -> None:
        """Run for ever: compile the owners that did not fit into one turn, portion by portion."""
        while True:
            await self._more.wait()
            portion = [key for key, _ in zip(self._behind, range(PORTION), strict=False)]
            for owner in portion:
                del self._behind[owner]
            self._pass_to_switch(self.compiler.run(portion))
            if not self._behind:
                self._more.clear()
                self._open_when_compiled()
                # Ports that waited for this may be in step already, without anything to send.
                self.work.set()
            await asyncio.sleep(0)

    @property
    def behind(self) -> int:
        """How many owners are still to be compiled."""
        return len(self._behind)

    def is_behind(self, owner: Key) -> bool:
        """Whether this owner still has to be compiled."""
        return owner in self._behind

    @property
    def is_in_step(self) -> bool:
        """Whether all owners are compiled, and the switch has taken all changes."""
        return not self._behind and not self.switch.pending

    def has_flows_of(self, owner: Key) -> bool:
        """Whether an owner is compiled, and the switch has all its flows."""
        return not self.is_behind(owner) and self.switch.in_step(self.compiler.made_by(owner))

    def is_in_force(self, key: Key, *, for_port: str = "") -> bool:
        """Whether the switch has the flows of `key`, and all that follow from it, in the present view.

        With `for_port` (an id), other endpoints don't count: while many start, one is always incomplete.
        """
        if not self.gate.is_open or not self.has_flows_of(key):
            return False
        owners = self.compiler.readers(key)
        if for_port:
            owners = (owner for owner in owners if owner.kind != "station" or owner.id == for_port)
        if self.switch.pending:
            return all(map(self.has_flows_of, owners))
        return not self._behind or not any(map(self.is_behind, owners))

    def _compile(self, owners: Collection[Key]) -> None:
        if len(owners) <= PORTION:
            for owner in owners:
                self._behind.pop(owner, None)
            self._pass_to_switch(self.compiler.run(owners))
        else:
            # Compile policies before the ports that they filter.
            self._behind.update(dict.fromkeys(sorted(owners, key=_compile_order)))
            self._more.set()

    def _open_when_compiled(self) -> None:
        if self._is_opening and not self._behind:
            self._is_opening = False
            self.gate.open()
            self.work.set()

    def _pass_to_switch(self, touched: Touched) -> None:
        if touched:
            self.replacements += bool(touched.replaced) or any(key[0] in DECIDING for key in touched.flows)
            self.switch.desired_changed(touched)
            self.on_compiled(touched)
            self.work.set()

    def _note_time(self, change: Change) -> None:
        if isinstance(change.value, Port):
            known = self.view.get(Port, change.id)
            if known is None or known.sequence != change.value.sequence:
                self.received_at[change.id] = monotonic()
        else:
            self.received_at.pop(change.id, None)

    def _removed_with_port(self, changes: list[Change]) -> list[Change]:
        """Remove the subscriptions, claims and learned addresses of unplugged ports."""
        return [
            Change(record, change.id, None)
            for change in changes
            if change.value is None and change.type in (Port, Attachment)
            for record, value in (
                (Subscription, self.view.get(Subscription, change.id)),
                (Claim, self.view.get(Claim, change.id)),
                (LearnedAddresses, self.view.get(LearnedAddresses, change.id)),
            )
            if value is not None
        ]


_COMPILE_ORDER = {kind: turn for turn, kind in enumerate(APPS_BY_KIND)}


def _compile_order(owner: Key) -> int:
    return _COMPILE_ORDER[owner.kind]


class ViewCache(Generic[K, V]):
    """A cache of `compute(lens, key)`. Each value is kept until a record that it depends on changes."""

    def __init__(self, engine: Engine, compute: Callable[[Lens, K], V]) -> None:
        self._engine = engine
        self._compute = compute
        self._known: dict[K, V] = {}
        self._readers: Readers[K] = Readers()
        engine.on_dirty(self._on_dirty)

    def of(self, key: K) -> V:
        """Return the present value for `key`."""
        if key not in self._known:
            lens = Lens(self._engine.view)
            self._known[key] = self._compute(lens, key)
            self._readers.remember(key, lens.reads)
        return self._known[key]

    def _on_dirty(self, dirty: set[Key]) -> None:
        for key in self._readers.of(dirty):
            del self._known[key]
            self._readers.remember(key, ())
