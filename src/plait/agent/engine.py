"""The agent's core, which turns records into flows. It is synchronous, and other tasks do the I/O.

Rule 1: every record enters through `change`, from any source; nothing else changes view, compiler or switch
state.
Rule 2: until `gate` opens, nothing is compiled: an incomplete view would remove valid flows.
Rule 3: every change is on disk soon after, so that an agent without a store starts from its state cache.
"""

import asyncio
from collections.abc import Callable, Collection, Hashable, Iterable
from time import monotonic
from typing import Generic, TypeVar

from plait.agent.faults import Components, Faults
from plait.agent.gate import Gate
from plait.apps.catalogue import APPS_BY_KIND
from plait.compile import Compiler, Touched
from plait.flows.pipeline import DECIDING
from plait.model.entities import Port
from plait.model.view.lens import Lens
from plait.model.view.numbering import give_back, renumber
from plait.model.view.readers import Readers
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
        self.components = Components()
        self.faults = Faults(host)
        self.work = asyncio.Event()
        self.switch_rests = asyncio.Event()
        self.switch_rests.set()
        self.changes = 0
        self.replacements = 0
        self.received_at: dict[str, float] = {}
        self._remember = remember
        self._watchers: list[tuple[Watcher, bool]] = []
        self._behind: dict[Key, None] = {}
        self._is_opening = False
        self._more = asyncio.Event()

    def on_dirty(self, watcher: Watcher, *, endpoints: bool = True) -> None:
        """Call `watcher` with the dirty keys after every change that touched some.

        Without `endpoints` it gets no keys of the kinds "station" and "endpoints", which come in bulk.
        """
        self._watchers.append((watcher, endpoints))

    def wakes_on(self, *kinds: KeyKind) -> asyncio.Event:
        """Return an event that is set after every change that touches a key of these kinds."""
        event, relevant = asyncio.Event(), frozenset(kinds)

        def watch(dirty: set[Key]) -> None:
            if any(key.kind in relevant for key in dirty):
                event.set()

        self.on_dirty(watch, endpoints=not relevant.isdisjoint(_OF_ENDPOINTS))
        return event

    def change(self, changes: Iterable[Change]) -> None:
        """Apply changes to the view, compile them, save them, and inform the listeners."""
        changes = [*(changes := list(changes)), *self._removed_with_port(changes)]
        for change in changes:
            if change.type is Port:
                self._note_time(change)
        self.changes += 1
        dirty = self.view.apply(changes)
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
        others = {key for key in dirty if key.kind not in _OF_ENDPOINTS}
        for watcher, wants_endpoints in self._watchers:
            if keys := dirty if wants_endpoints else others:
                watcher(keys)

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
            self._take(self.compiler.run(portion))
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

    def is_in_force(self, key: Key) -> bool:
        """Whether the switch has the flows of `key`, and all that follow from it, in the present view."""
        has_own_flows = key not in self._behind and self.switch.in_step(self.compiler.made_by(key))
        if not self.gate.is_open or not has_own_flows:
            return False
        owners = self.compiler.readers(key)
        if self._behind and any(owner in self._behind for owner in owners):
            return False
        return self.switch.pending == 0 or all(
            self.switch.in_step(self.compiler.made_by(owner)) for owner in owners
        )

    def _compile(self, owners: Collection[Key]) -> None:
        if len(owners) <= PORTION:
            for owner in owners:
                self._behind.pop(owner, None)
            self._take(self.compiler.run(owners))
        else:
            # Compile policies before the ports that they filter.
            self._behind.update(dict.fromkeys(sorted(owners, key=_turn)))
            self._more.set()

    def _open_when_compiled(self) -> None:
        if self._is_opening and not self._behind:
            self._is_opening = False
            self.gate.open()
            self.work.set()

    def _take(self, touched: Touched) -> None:
        if touched:
            self.replacements += bool(touched.replaced) or any(key[0] in DECIDING for key in touched.flows)
            self.switch.desired_changed(touched)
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


_TURNS = {kind: turn for turn, kind in enumerate(APPS_BY_KIND)}


def _turn(owner: Key) -> int:
    return _TURNS[owner.kind]


class ViewCache(Generic[K, V]):
    """A cache of `work_out(lens, key)`. Each value is kept until a record that it depends on changes."""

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
