"""Follow all needed prefixes of the store at once, and pass their changes to the engine together.

Rule 1: all records of one turn of the event loop enter the view as one change: two hundred networks that are
read together are compiled together.
Rule 2: first the view changes, then the needed sources are determined again, and only then the gate learns
which sources are complete: so it also waits for sources that the new records name.
Rule 3: an object that is not needed any more leaves the view after all objects that refer to it.
Rule 4: determining the needed sources may be much work. So it is skipped when nothing new can be named: after
ports in networks and groups that have other ports here. Backends rarely name more: after them it is done
later.
Rule 5: a prefix that the replica has is read there, with the host's own changes, and costs no second watch.
"""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import aclosing

from plait.agent.engine import MOMENT_S, Engine
from plait.agent.feeds.sources import PortsSource
from plait.agent.replica.replica import Replica
from plait.model.messages import Message
from plait.model.services import Backend
from plait.model.view.records import Change
from plait.runtime.retry import Retry
from plait.store.api import Store, StoreError
from plait.store.follow import (
    Available,
    Changes,
    Full,
    ReadSnapshots,
    SharedSnapshots,
    Unavailable,
    follow,
    read_together,
)
from plait.store.view_loader import GroupSource, Items, NetworkSource, Source, SourceId, ViewLoader


class PrefixFollower:
    """Passes the records of all needed sources to the engine.

    `wanted` is called after every change and returns the sources to follow. `on_complete` gets the sources
    that the view has completely from now on. `on_store` gets "" when the store answers, or the reason of an
    outage. `read_additions` reads prefixes of which the view has nothing (`KnownStore.additions`).
    """

    def __init__(
        self,
        store: Store,
        engine: Engine,
        loader: ViewLoader,
        wanted: Callable[[], Iterable[SourceId]],
        *,
        on_complete: Callable[[list[Source]], None],
        on_store: Callable[[str], None],
        read_additions: ReadSnapshots,
        replica: Replica | None,
    ) -> None:
        self._replica = replica
        self._replicated: set[str] = set()
        self._store = store
        self._read_additions = read_additions
        self._engine = engine
        self._loader = loader
        self._wanted = wanted
        self._on_complete = on_complete
        self._on_store = on_store
        self._sources = loader.sources
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._fresh: dict[str, Source] = {}
        self._incomplete: set[str] = set()
        self._are_followed: set[SourceId] = set()
        self._wake = asyncio.Event()
        self._is_recompute_due = False
        self._later: asyncio.TimerHandle | None = None

    def recompute(self) -> None:
        """Note that the set of needed sources may have changed."""
        self._is_recompute_due = True
        self._wake.set()

    async def run(self) -> None:
        """Run for ever, through restarts and outages of the store."""
        # Sources of the last view count as followed, so that those that are not needed any more are removed.
        self._loader.open(self._loader.in_view())
        async with asyncio.TaskGroup() as tasks:
            if self._replica is not None:
                await self._replica.ready.wait()
                self._replica.on_scope = self._scope_changed
            self._follow_wanted(tasks)
            while True:
                await self._wake.wait()
                self._wake.clear()
                are_ports = all(isinstance(source, PortsSource) for source in self._fresh.values())
                led = self._engine.view.leads
                changes = self._released_changes()
                self._engine.change(changes)
                if changes and are_ports and led == self._engine.view.leads and self._is_settled():
                    continue
                if self._can_wait(changes):
                    continue
                if self._engine.gate.is_open:
                    # The switch gets its flows first: finding the needed sources may take long.
                    await asyncio.sleep(0)
                    await self._engine.switch_rests.wait()
                self._follow_wanted(tasks)
                self._report_complete()

    def _scope_changed(self) -> None:
        """Stop following the sources that have entered or left the replica, so that they begin anew."""
        for name in list(self._tasks):
            if self._is_replicated(self._sources[name]) != (name in self._replicated):
                self._tasks.pop(name).cancel()
                self._are_followed = set()
                self.recompute()

    def _is_replicated(self, source: Source) -> bool:
        return self._replica is not None and self._replica.has(source.prefix)

    def _can_wait(self, changes: list[Change]) -> bool:
        """Whether to determine the needed sources later, once for all changes until then."""
        are_backends = bool(changes) and all(change.type is Backend for change in changes)
        if not are_backends or not self._is_settled():
            self._is_recompute_due = False
            return False
        if self._later is None:
            self._later = asyncio.get_running_loop().call_later(MOMENT_S, self._recompute_now)
        return True

    def _is_settled(self) -> bool:
        """Whether all sources are read, their changes are in the view, and no check is due."""
        return not (self._fresh or self._incomplete or self._is_recompute_due)

    def _recompute_now(self) -> None:
        self._later = None
        self.recompute()

    def _released_changes(self) -> list[Change]:
        """Return the changes that the updated sources release. Those that still wait are polled next time."""
        fresh = sorted(self._fresh.values(), key=lambda source: source.rank)
        changes = [change for source in fresh for change in source.release(self._loader.is_complete)]
        self._fresh = {source.name: source for source in fresh if source.is_waiting}
        return changes

    def _follow_wanted(self, tasks: asyncio.TaskGroup) -> None:
        """Follow the needed sources and drop the others. A dropped source may have been the only reason for
        another one, so repeat until none is dropped."""
        while (all_wanted := set(self._wanted())) != self._are_followed:
            self._are_followed = all_wanted
            self._loader.open(all_wanted)
            wanted = {kind.named(id) for kind, id in all_wanted}
            fresh = wanted - self._tasks.keys()
            self._engine.gate.wait_for(*fresh)
            self._incomplete |= fresh
            begin = [self._sources[name] for name in sorted(fresh)]
            replicated = {source.name for source in begin if self._is_replicated(source)}
            self._replicated = (self._replicated & (wanted - fresh)) | replicated
            stored = [source for source in begin if source.name not in replicated]
            first = read_together(self._reader_of(stored), (source.prefix for source in stored))
            for source in begin:
                following = self._follow_source(source, first.get(source.prefix))
                self._tasks[source.name] = tasks.create_task(following, name=source.name)
            if left := self._sources.keys() - wanted:
                self._drop_sources(left)

    def _reader_of(self, sources: Iterable[Source]) -> ReadSnapshots:
        """Return the quicker way to read for networks and groups that are new to a complete view."""
        are_objects = all(
            isinstance(source, NetworkSource | GroupSource) and not source.is_read for source in sources
        )
        return self._read_additions if are_objects and self._engine.gate.is_open else self._store.snapshots

    def _drop_sources(self, names: set[str]) -> None:
        left = [self._sources.pop(name) for name in sorted(names)]
        for source in left:
            if (task := self._tasks.pop(source.name, None)) is not None:
                task.cancel()
            self._fresh.pop(source.name, None)
            self._incomplete.discard(source.name)
        self._engine.change([change for source in left for change in source.leave()])
        self._engine.gate.drop(*names)

    def _report_complete(self) -> None:
        complete = [self._sources[name] for name in self._incomplete if self._loader.is_complete(name)]
        if complete:
            names = [source.name for source in complete]
            self._incomplete.difference_update(names)
            self._on_complete(complete)
            self._engine.gate.mark_complete(*names)

    async def _follow_source(self, source: Source, first: SharedSnapshots | None) -> None:
        store = self._replica.records if self._replica is not None and first is None else self._store
        async with aclosing(follow(store, source.prefix, first=first)) as news:
            async for item in news:
                match item:
                    case Full(_, items):
                        if store is self._store:
                            self._on_store("")
                        await self._apply_items(source, items, is_full=True)
                    case Changes(items=changed):
                        await self._apply_items(source, changed, is_full=False)
                    case Unavailable() as outage:
                        self._on_store(outage.message)
                    case Available():
                        self._on_store("")

    async def _apply_items(self, source: Source, items: Items, *, is_full: bool) -> None:
        named = {key.removeprefix(source.prefix): value for key, value in items.items()}
        rests: Items = named
        if isinstance(source, PortsSource) and source.name not in self._replicated:
            rests = await self._verified_items(source, named, is_full=is_full)
        # A cancelled task may still hold changes.
        if self._sources.get(source.name) is source:
            source.take(rests, is_full=is_full)
            self._fresh[source.name] = source
            self._wake.set()

    async def _verified_items(self, source: PortsSource, items: Items, *, is_full: bool) -> Items:
        has_failed = False
        async for _ in Retry():
            try:
                items = await source.checked(self._store, items, is_full=is_full)
                break
            except StoreError as error:
                has_failed = True
                self._on_store(Message.quoting(error))
        if has_failed:
            self._on_store("")
        return items
