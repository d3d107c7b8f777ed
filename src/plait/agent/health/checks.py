"""The health of this host's backends: each is checked on schedule, and changed verdicts are written to the
store.

    view --targets.py--> backends --protocols/health.py--> schedule --probing.py--> answers
                                                              |
                                   the store <--verdicts.py-- verdict, if it has changed

An unanswered check counts only if this host surely delivered it: a backend is not declared dead because its
host's switch was restarted, or because the namespace that checks come from was damaged.
"""

import asyncio
import random
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import suppress
from heapq import heappop, heappush
from itertools import count
from typing import Any, Protocol, TypeVar

import structlog

from plait.agent.engine import Engine
from plait.agent.health.probing import Probe, ProbeResult, ask, open_sockets
from plait.agent.health.targets import Checked, checked_at
from plait.agent.health.verdicts import Verdicts
from plait.agent.part import Part
from plait.agent.punts.view_cache import ViewCache
from plait.agent.switch.link import SwitchLink
from plait.model.entities import Port
from plait.model.services import Backend, BackendHealth
from plait.model.view.records import Attachment, Key
from plait.protocols.health import Course, Finding
from plait.store.api import Store

log = structlog.get_logger("plait.health")

T = TypeVar("T")

AT_ONCE = 512
"""The maximum number of concurrent checks. A check without an answer takes its whole timeout."""
FIRST_WITHIN_S = 0.1
"""The period in which backends that were added together get their first checks."""
NOT_READY_S = 0.05
"""The delay before checking again whether the switch has the flows to an endpoint."""


class Place(Protocol):
    """The namespace of the host's own services. `repairs` counts the missing parts that `ensure` created."""

    @property
    def repairs(self) -> int: ...

    async def ensure(self) -> str | None: ...

    async def inside(self, work: Callable[[], T]) -> T: ...


class _Watched:
    """A backend and the state of its checks."""

    def __init__(self, checked: Checked, course: Course) -> None:
        self.checked = checked
        self.course = course


class HealthChecks(Part):
    """The scheduler of health checks."""

    def __init__(self, engine: Engine, store: Store, place: Place, *, switch: SwitchLink) -> None:
        self._verdicts = Verdicts(engine, store)
        self._engine = engine
        self._place = place
        self._switch = switch
        self._checked = ViewCache(engine, checked_at)
        self._watched: dict[str, _Watched] = {}
        self._queue: list[tuple[float, int, _Watched]] = []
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
        self._stale.update(port.id for port in self._engine.view.all(Port))
        async with asyncio.TaskGroup() as group:
            group.create_task(self._verdicts.run())
            while True:
                self._wake.clear()
                self._catch_up()
                await self._begin(group)
                await self._pause()

    # -- the backends to check

    def _on_dirty(self, dirty: set[Key]) -> None:
        """Note the ports whose checks may have changed. `ViewCache` knows whether they have."""
        view = self._engine.view
        for kind, id in dirty:
            match kind:
                case "station" if view.get(Port, id) is None:
                    pass
                case "port" | "station" | "backends of port":
                    self._stale.add(id)
                case "service":
                    backends = view.members("backends", id).values()
                    self._stale.update(each.port for each in backends if isinstance(each, Backend))
                case "subnets":
                    self._stale.update(view.members("ports of network", id))
                case "host services":
                    self._stale.update(port.id for port in view.all(Port))
        if self._stale:
            self._wake.set()

    def _catch_up(self) -> None:
        stale, self._stale = self._stale, set()
        for port in stale:
            is_ours = self._engine.view.get(Port, port) is not None
            wanted = {each.id: each for each in self._checked.of(port)} if is_ours else {}
            for id in self._by_port.get(port, set()) - wanted.keys():
                del self._watched[id]
                self._verdicts.remove(id)
            for each in wanted.values():
                self._watch(each)
            if wanted:
                self._by_port[port] = set(wanted)
            else:
                self._by_port.pop(port, None)

    def _watch(self, checked: Checked) -> None:
        before = self._watched.get(checked.id)
        if before is not None and before.checked.check == checked.check:
            before.checked = checked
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
        self._watched[checked.id] = watched = _Watched(checked, course)
        self._enqueue(watched)
        if stored is not None:
            self._set_verdict(checked, course)

    # -- scheduling

    def _enqueue(self, watched: _Watched) -> None:
        heappush(self._queue, (watched.course.next_at, next(self._turns), watched))

    def _due(self, now: float) -> Iterator[_Watched]:
        while self._queue and self._queue[0][0] <= now and self._under_way < AT_ONCE:
            _, _, each = heappop(self._queue)
            if self._watched.get(each.checked.id) is not each:
                continue  # The backend is removed, or has another check now.
            if self._is_reached(each.checked):
                each.course.begin(now)
                self._under_way += 1
                yield each
            else:
                each.course.next_at = now + NOT_READY_S
                self._enqueue(each)

    async def _pause(self) -> None:
        """Wait until the next check is due, or something has changed."""
        until = self._queue[0][0] if self._queue and self._under_way < AT_ONCE else None
        with suppress(TimeoutError):
            async with asyncio.timeout_at(until):
                await self._wake.wait()

    async def _begin(self, group: asyncio.TaskGroup) -> None:
        due = list(self._due(self._clock()))
        probes = [probe for each in due for probe in each.checked.probes]
        if not due:
            return
        try:
            sockets = iter(await self._place.inside(lambda: open_sockets(probes)))
            self._engine.faults.clear("health checks")
        except OSError as error:
            log.warning("health can't be checked, trying again", reason=str(error))
            self._engine.faults.set(
                "health checks", f"backends can't be checked ({error}): restart the agent"
            )
            sockets = iter([None] * len(probes))
        for each in due:
            asking = [ask(probe, next(sockets)) for probe in each.checked.probes]
            group.create_task(self._check(each, asking, self._way()))

    # -- results

    async def _check(
        self, watched: _Watched, asking: Sequence[Coroutine[Any, Any, ProbeResult]], way: tuple[object, int]
    ) -> None:
        checked = watched.checked
        finding, reason = _together(checked.probes, await asyncio.gather(*asking))
        is_whole = True
        if finding is Finding.BAD and watched.course.is_alive is not False:
            # Check the namespace before blaming a backend: damage may not have been noticed yet.
            is_whole = await self._place.ensure() is not None
        self._under_way -= 1
        self._enqueue(watched)
        self._wake.set()
        is_led_there = is_whole and self._way() == way and self._is_reached(checked)
        if finding is not Finding.GOOD and not is_led_there:
            return
        is_current = self._watched.get(checked.id) is watched and watched.checked == checked
        if watched.course.end(self._clock(), finding, reason) and is_current:
            self._set_verdict(checked, watched.course)

    def _set_verdict(self, checked: Checked, course: Course) -> None:
        assert course.is_alive is not None
        self._verdicts.put(
            BackendHealth(
                service=checked.service,
                port=checked.port,
                host=self._engine.view.host,
                is_alive=course.is_alive,
                reason=course.reason,
            )
        )

    def _way(self) -> tuple[object, int]:
        """Return a value that identifies the checks' path, and changes with a restart or a repair."""
        return self._switch.connection, self._place.repairs

    def _is_reached(self, checked: Checked) -> bool:
        """Whether the switch has confirmed all flows to the backend and back."""
        owner = Key("station", checked.port)
        engine = self._engine
        if (
            not checked.probes
            or self._switch.connection is None
            or engine.view.get(Attachment, checked.port) is None
        ):
            return False
        return not engine.is_behind(owner) and engine.switch.in_step(engine.compiler.made_by(owner))


def _together(probes: Sequence[Probe], answers: list[ProbeResult]) -> ProbeResult:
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
