"""The health of this host's backends: each is checked on schedule, and changed verdicts are written to the
store.

    view --probing.py--> backends --protocols/health.py--> schedule --probing.py--> answers
                                                              |
                                   the store <----Verdicts--- verdict, if it has changed

An unanswered check counts only if this host surely delivered it: a backend is not declared dead because its
host's switch was restarted, or because the namespace that checks come from was damaged.
"""

import asyncio
import random
from collections.abc import Collection, Coroutine, Iterator, Mapping, Sequence
from heapq import heappop, heappush
from itertools import count
from typing import Any, NamedTuple

import structlog

from plait.agent.engine import Engine
from plait.agent.health.probing import (
    CheckedBackend,
    HealthProbe,
    ProbeResult,
    ask,
    checked_at,
    open_sockets,
    prevails,
)
from plait.agent.part import Part
from plait.agent.replica.records import ReplicaRecords
from plait.agent.report.own_records import OwnRecords
from plait.agent.switch.access import SwitchLink
from plait.agent.switch.host_services import HostServicesPlace
from plait.model import codec
from plait.model.entities import Port
from plait.model.health import fault_kinds
from plait.model.services import Backend, BackendHealth
from plait.model.view.indexes import Readers
from plait.model.view.lens import Lens
from plait.model.view.records import Attachment, Key
from plait.protocols.health import Course, Finding
from plait.runtime.tasks import wait_at_most
from plait.store import keys
from plait.store.api import Delete, Item, Put, Store, Write
from plait.store.reads import readable, reported

log = structlog.get_logger("plait.health")

AT_ONCE = 512
"""The maximum number of concurrent checks. A check without an answer takes its whole timeout."""
FIRST_WITHIN_S = 0.1
"""The period in which backends that were added together get their first checks."""
NOT_READY_S = 0.05
"""The delay before checking again whether the switch has the flows to an endpoint."""


class _WatchedBackend:
    """A backend and the state of its checks."""

    def __init__(self, checked: CheckedBackend, course: Course) -> None:
        self.checked = checked
        self.course = course


class HealthChecks(Part):
    """The scheduler of health checks."""

    def __init__(
        self,
        engine: Engine,
        store: Store,
        place: HostServicesPlace,
        *,
        switch: SwitchLink,
        replica: ReplicaRecords,
    ) -> None:
        self._verdicts = BackendVerdicts(engine, store, replica)
        self._engine = engine
        self._place = place
        self._switch = switch
        self._readers: Readers[str] = Readers()
        self._watched: dict[str, _WatchedBackend] = {}
        self._queue: list[tuple[float, int, _WatchedBackend]] = []
        self._turns = count()
        self._by_port: dict[str, set[str]] = {}
        self._stale: set[str] = set()
        self._wake = asyncio.Event()
        self._under_way = 0
        self._clock = asyncio.get_running_loop().time
        engine.on_dirty(self._on_dirty)

    def allow_writes(self, is_allowed: bool) -> None:
        self._verdicts.allow_writes(is_allowed)

    async def run(self) -> None:
        """Run for ever."""
        await self._engine.gate.opened()
        self._stale.update(self._engine.view.sets("backends of port"))
        async with asyncio.TaskGroup() as group:
            group.create_task(self._verdicts.run())
            while True:
                self._wake.clear()
                self._catch_up()
                await self._start_due_checks(group)
                await self._wait_until_due()

    # -- the backends to check

    def _on_dirty(self, dirty: set[Key]) -> None:
        """Note the ports and addresses whose checks may have changed."""
        self._stale |= self._readers.of(dirty)
        self._stale.update(id for kind, id in dirty if kind == "backends of port")
        if self._stale:
            self._wake.set()

    def _catch_up(self) -> None:
        stale, self._stale = self._stale, set()
        view = self._engine.view
        for at in stale:
            lens, backends = Lens(view), view.members("backends of port", at)
            wanted = {checked.id: checked for checked in checked_at(lens, at)}
            self._readers.remember(at, lens.reads if backends else ())
            # A verdict from before a restart would keep other hosts from checking an address.
            stored = (health for id in backends if (health := view.get(BackendHealth, id)) is not None)
            own_ids = {
                health.id for health in stored if health.host == view.host and view.get(Port, at) is None
            }
            for id in (self._by_port.pop(at, set()) | own_ids) - wanted.keys():
                self._watched.pop(id, None)
                self._verdicts.remove(id)
            for checked in wanted.values():
                self._watch_backend(checked)
            if wanted:
                self._by_port[at] = set(wanted)

    def _watch_backend(self, checked: CheckedBackend) -> None:
        before = self._watched.get(checked.id)
        if before is not None and before.checked.check == checked.check:
            was_shared, before.checked = before.checked.is_shared, checked
            if was_shared != checked.is_shared and before.course.is_alive is not None:
                self._set_verdict(checked, before.course)
            return
        stored = self._engine.view.get(BackendHealth, checked.id)
        course = Course(
            checked.check,
            self._clock(),
            random.uniform,
            is_alive=None if stored is None else stored.is_alive,
            reason="" if stored is None else stored.reason,
            first_within_s=FIRST_WITHIN_S,
        )
        self._watched[checked.id] = watched = _WatchedBackend(checked, course)
        self._enqueue(watched)
        if stored is not None:
            self._set_verdict(checked, course)

    # -- scheduling

    def _enqueue(self, watched: _WatchedBackend) -> None:
        heappush(self._queue, (watched.course.next_at, next(self._turns), watched))

    def _due(self, now: float) -> Iterator[_WatchedBackend]:
        while self._queue and self._queue[0][0] <= now and self._under_way < AT_ONCE:
            _, _, watched = heappop(self._queue)
            if self._watched.get(watched.checked.id) is not watched:
                continue  # The backend is removed, or has another check now.
            if self._is_reached(watched.checked):
                watched.course.begin(now)
                self._under_way += 1
                yield watched
            else:
                watched.course.next_at = now + NOT_READY_S
                self._enqueue(watched)

    async def _wait_until_due(self) -> None:
        """Wait until the next check is due, or something has changed."""
        may_begin = self._queue and self._under_way < AT_ONCE
        await wait_at_most(self._wake, self._queue[0][0] - self._clock() if may_begin else None)

    async def _start_due_checks(self, group: asyncio.TaskGroup) -> None:
        due = list(self._due(self._clock()))
        probes = [probe for watched in due for probe in watched.checked.probes]
        if not due:
            return
        try:
            sockets = iter(await self._place.inside(lambda: open_sockets(probes)))
            self._engine.faults.clear("health checks")
        except OSError as error:
            log.warning("health can't be checked, trying again", reason=str(error))
            self._engine.faults.set("health checks", fault_kinds.BACKENDS_UNCHECKED(error=error))
            sockets = iter([None] * len(probes))
        for watched in due:
            asking = [ask(probe, next(sockets)) for probe in watched.checked.probes]
            group.create_task(self._check_backend(watched, asking, self._path_identity()))

    # -- results

    async def _check_backend(
        self,
        watched: _WatchedBackend,
        asking: Sequence[Coroutine[Any, Any, ProbeResult]],
        path: tuple[object, int],
    ) -> None:
        checked = watched.checked
        finding, reason = _combine_results(checked.probes, await asyncio.gather(*asking))
        is_whole = True
        if finding is Finding.BAD and watched.course.is_alive is not False:
            # Check the namespace before blaming a backend: damage may not have been noticed yet.
            is_whole = await self._place.ensure() is not None
        self._under_way -= 1
        self._enqueue(watched)
        self._wake.set()
        is_led_there = is_whole and self._path_identity() == path and self._is_reached(checked)
        if finding is not Finding.GOOD and not is_led_there:
            return
        is_current = self._watched.get(checked.id) is watched and watched.checked == checked
        if watched.course.end(self._clock(), finding, reason) and is_current:
            self._set_verdict(checked, watched.course)
        elif is_current:
            self._verdicts.correct(checked.id)

    def _set_verdict(self, checked: CheckedBackend, course: Course) -> None:
        assert course.is_alive is not None
        self._verdicts.put(
            BackendHealth(
                service=checked.service,
                port=checked.port,
                host=self._engine.view.host,
                is_alive=course.is_alive,
                reason=course.reason,
            ),
            is_shared=checked.is_shared,
        )

    def _path_identity(self) -> tuple[object, int]:
        """Return a value that identifies the checks' path, and changes with a restart or a repair."""
        return self._switch.connection, self._place.repairs

    def _is_reached(self, checked: CheckedBackend) -> bool:
        """Whether the switch has confirmed all flows to the backend and back."""
        if not checked.probes or self._switch.connection is None:
            return False
        view = self._engine.view
        stations = (owner.id for owner in checked.owners if owner.kind == "station")
        are_plugged_in = all(view.get(Attachment, id) is not None for id in stations)
        return are_plugged_in and all(map(self._engine.has_flows_of, checked.owners))


def _combine_results(probes: Sequence[HealthProbe], answers: list[ProbeResult]) -> ProbeResult:
    """Combine the results of both IP versions: healthy if all are, unknown if one can't be checked."""
    good = [probe for probe, (finding, _) in zip(probes, answers, strict=True) if finding is Finding.GOOD]
    for worst in (Finding.BAD, Finding.UNKNOWN, Finding.SILENT):
        for finding, reason in answers:
            if finding is worst and finding is Finding.BAD and good:
                works, fails = (6, 4) if ":" in good[0].address else (4, 6)
                return finding, f"IPv{works} answers, IPv{fails} does not ({reason}): listen on both"
            if finding is worst:
                return finding, reason
    return Finding.GOOD, ""


class BackendVerdicts(OwnRecords[BackendHealth]):
    """Writes the health of this host's backends to the store.

        verdicts --differ from the stored records?--> one commit, if the port is still here and a backend

    State, not history: this host corrects every record of its backends that differs from its verdict, also
    after the store was restored from a backup. A verdict on a service of the `replica` applies at once, and
    reaches other hosts with the endpoint. Any other verdict waits for the store.

    If a port has moved, its new host checks it: the move changed the binding, on which our commit depends.
    A verdict of a shared check never replaces that of a host which prevails, or the two would take turns.
    """

    WHAT = "health of backends"

    def __init__(self, engine: Engine, store: Store, replica: ReplicaRecords | None = None) -> None:
        super().__init__(store)
        self._replica = replica or ReplicaRecords(engine.view.host, None)
        self._replica.watchers.append(self._replica_changed)
        self._engine = engine
        self._verdicts: dict[str, BackendHealth] = {}
        self._shared: set[str] = set()
        engine.on_dirty(self._on_dirty, endpoints=False)

    def put(self, health: BackendHealth, *, is_shared: bool = False) -> None:
        """Set a backend's verdict. `is_shared`: see `CheckedBackend`."""
        self._verdicts[health.id] = health
        (self._shared.add if is_shared else self._shared.discard)(health.id)
        self.set(health.id, health)
        key, replica = self._depends_on(health.id).health, self._replica
        if (
            replica.prefix_of(key)
            and replica.port(health.port)
            and replica.find(BackendHealth, key) != health
        ):
            replica.change({key: health})

    def correct(self, id: str) -> None:
        """Write a verdict again if the view has another one.

        Each check calls this, because the view shows no change if a write and its undoing arrive together.
        """
        health = self._verdicts.get(id)
        if health is not None and self._engine.view.get(BackendHealth, id) != health:
            self.put(health, is_shared=id in self._shared)

    def remove(self, id: str) -> None:
        """Remove a backend's verdict, because it is removed or not checked any more."""
        self._verdicts.pop(id, None)
        self._shared.discard(id)
        self.set(id, None)
        if (key := self._depends_on(id).health) in self._replica.pending:
            self._replica.settle({key: self._replica.pending[key]})

    def _replica_changed(self, changed: Collection[str]) -> None:
        """Write a pending verdict once the store has its backend, and settle it once the store has it."""
        for key in changed:
            match key.removeprefix(keys.SERVICES).split("/"):
                case [service, _, port] if key.startswith(keys.SERVICES):
                    id, health = f"{service}/{port}", keys.backend_health(service, port)
                    if (pending := self._replica.pending.get(health)) is None:
                        continue
                    if pending.value == self._replica.stored_value(health):
                        self._replica.settle({health: pending})
                    elif id in self._verdicts:
                        self.set(id, self._verdicts[id])

    def _on_dirty(self, dirty: set[Key]) -> None:
        for kind, id in dirty:
            if kind == "backend health":
                self.correct(id)

    def _depends_on(self, id: str) -> "_Keys":
        (service, _, port), host = id.partition("/"), self._engine.view.host
        return _Keys(keys.backend_health(service, port), keys.backend(service, port), keys.bound(host, port))

    def _due(self, id: str, record: BackendHealth | None, found: Mapping[str, Item]) -> Write | None:
        verdict_keys = self._depends_on(id)
        item = found.get(verdict_keys.health)
        stored = reported(BackendHealth, verdict_keys.health, item.value if item else None)
        is_ours = verdict_keys.backend in found and (
            verdict_keys.bound in found or _is_address(found[verdict_keys.backend])
        )
        if record is not None:
            if id in self._shared and prevails(Lens(self._engine.view), stored):
                return None
            return Put(verdict_keys.health, codec.encode(record)) if is_ours and stored != record else None
        is_by_us = stored is not None and stored.host == self._engine.view.host
        is_left = is_ours or verdict_keys.backend not in found
        return Delete(verdict_keys.health) if is_by_us and is_left else None

    def _settled(self, id: str, record: BackendHealth | None, write: Write | None) -> None:
        if write is not None and record is not None:
            state = "backend is alive" if record.is_alive else "backend is dead"
            log.info(state, service=record.service, port=record.port, reason=record.reason or None)


class _Keys(NamedTuple):
    """The keys that a verdict is about."""

    health: str
    backend: str
    bound: str


def _is_address(item: Item) -> bool:
    return any(backend.port is None for backend in readable(Backend, {"": item}))
