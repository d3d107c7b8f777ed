"""Judges this host's containers (`failures.py`), and reports the states and the failures of Compose's.

A container is watched if it is in one of Plait's networks, or belongs to an application of this host. The
events of a watched container are on the host's disk until it is removed. A container of no service is judged
alone, and only its record has the verdict (`diagnose/containers.py`).
"""

import asyncio
import time
from collections.abc import Callable, Collection, Iterable
from itertools import chain

from msgspec.structs import replace

from plait.agent.faults import Faults
from plait.agent.replica.records import ReplicaRecords
from plait.docker.containers.failures import (
    RESTARTS,
    Events,
    Observed,
    fails_alone,
    faults_of,
    observed,
    state_of,
)
from plait.docker.containers.last_ends import LastEnds
from plait.docker.containers.task_loops import TaskLoops
from plait.model.compose.applications import Application
from plait.model.entities import ServiceReport
from plait.net.docker.containers import ComposeOrigin, Container, is_job_run
from plait.net.docker.objects import DockerEvent
from plait.store import keys

_NOTES, _DOCKERS_RUN = "events of container", "run of Docker"
_ALONE = "/"
"""It precedes the id of a container of no service, in place of a Compose project."""


class ApplicationHealth:
    """Takes inspections and events. Only a crash loop, a deployment or a stop needs a timer."""

    def __init__(self, records: ReplicaRecords, faults: Faults) -> None:
        self._records, self._faults = records, faults
        self.ends = LastEnds(records)
        self._loops = TaskLoops()
        self.failing: set[str] = set()
        self.on_verdict: Callable[[str], None] = lambda id: None
        """Gets the id of each container that enters or leaves `failing`."""
        self._names: dict[str, str] = {}
        """The Compose project of each container."""
        self._projects: dict[str, str] = {}
        """The project of each container's networks; "" if none is Plait's."""
        self._seen: dict[str, dict[str, Observed]] = {}
        """By Compose project and id. A container's change has only its own project judged again."""
        self._events = records.notes(_NOTES, Events)
        self._services: dict[str, list[ServiceReport]] = {}
        self._one_offs: dict[str, str] = {}
        """The names of those that run, by id."""
        self._awaited: set[str] | None = None
        """The listed containers that are not inspected yet; None while Docker does not answer."""
        self._timers: dict[str, asyncio.TimerHandle] = {}
        self._docker_ahead_s = 0.0
        self._applications = records.find_all(Application, keys.placement.prefix())
        records.watchers.append(self._records_changed)

    @property
    def ids(self) -> Collection[str]:
        """The containers that it knows. They may have been removed while events were missed."""
        return {*self._names, *self._events, *self._one_offs, *self.ends.ids}

    @property
    def idle(self) -> list[str]:
        """The ids of the watched containers that do not run."""
        return [id for id, events in self._events.items() if not events.runs]

    @property
    def needs_docker(self) -> bool:
        """Whether a watched container ran at its last inspection."""
        return any(events.runs for events in self._events.values())

    def note_list(self, ids: Iterable[str], machine_id: str) -> None:
        """Take the Compose containers of a Docker that has begun to answer."""
        self._awaited = set(ids)
        self._faults.set_containers(replace(self._faults.containers, machine_id=machine_id))
        self._report_services()

    def note_run(self, id: str) -> None:
        """Take an id that changes at each start of Docker, which may have ended while the agent was down."""
        if self._records.notes(_DOCKERS_RUN, str).get("", id) != id:
            self.note_silence()
        self._records.note(_DOCKERS_RUN, "", id)

    def note_silence(self) -> None:
        """Take Docker's end. It stops containers as a user does, but lets nobody inspect them."""
        for id, events in self._events.items():
            if events.runs:
                self._events.put(id, replace(events, is_interrupted=True))
                self.ends.save(id)
        self._awaited = None
        self._report_services()

    def note_clock(self, event: DockerEvent) -> None:
        """Take any new event of a Docker on another machine, whose clock dates its containers."""
        if event.time_ns:
            self._docker_ahead_s = event.time_ns / 1e9 - time.time()

    def note_event(self, id: str, event: DockerEvent) -> None:
        """Take an event of a container. Its inspection has to follow."""
        events, at = self._events.get(id, Events()), event.time_ns / 1e9 or time.time()
        self.ends.note_event(id, event, int(at))
        self._loops.note_event(id, event, at)
        match event.action:
            case "start":
                self._events[id] = replace(events, is_interrupted=False)
            case "kill":
                if seen := self._seen.get(self._names.get(id, "")):
                    seen[id] = seen[id].signalled(event.signal, at)
            case "stop":
                self._events[id] = replace(events, stopped_at=at)
            case "die":
                self._events[id] = replace(events, died_at=at)
                if event.actor.attributes.get("exitCode") == "0" and is_job_run(event.actor.attributes):
                    self._dismiss_runs(ComposeOrigin.of_any(event.actor.attributes), at)

    def _dismiss_runs(self, job: ComposeOrigin, at: float) -> None:
        """Count a job's failed runs as stopped. Docker keeps them, and removes the run that has succeeded."""
        for id in list(self.failing):
            labels = self._seen[self._names[id]][id].container.labels
            if is_job_run(labels) and ComposeOrigin.of_any(labels)[:2] == job[:2]:
                self._events.put(id, replace(self._events[id], stopped_at=at, is_interrupted=False))
                self._judge(self._names[id])

    def note_attempt(self, id: str) -> None:
        """Take a container that is about to start. If that fails, Docker sends no event of the container."""
        self._events.setdefault(id, Events())

    def note(self, id: str, container: Container | None, project: str, *, is_hook: bool = False) -> None:
        """Take an inspection, and the project of the container's networks. None: the container is gone."""
        if self._awaited:
            self._awaited.discard(id)
        self._one_offs.pop(id, None)
        if container is not None and container.is_one_off and container.state.running:
            self._one_offs[id] = container.name
        is_task = container is not None and (is_hook or is_job_run(container.labels))
        name = "" if container is None else container.origin.project
        if container is None:
            self.ends.forget(id)
            self._loops.forget(id)
        elif not name and project and (is_task or container.restarts or id in self._loops.ends_at):
            name = _ALONE + id
        if (former := self._names.get(id, name)) != name:
            del self._names[id], self._seen[former][id], self._projects[id]
            self._mark(id, is_failing=False)
            self._judge(former)
        if container is None or not name:
            self._events.put(id, None)
            self._report_services()
            return
        self._names[id], self._projects[id] = name, project
        seen = self._seen.setdefault(name, {})
        one = observed(seen.get(id), container, self.ends.of(container))._replace(is_task=is_task)
        seen[id] = one if id in seen else one._replace(ran_s=self._events.get(id, Events()).loop_run_s)
        self._events.put(id, self._events_after(seen[id]))
        self._judge(name)

    def _events_after(self, one: Observed) -> Events | None:
        if not self._project_of(one.container.id):
            return None
        events = self._events.get(one.container.id)
        if one.container.state.running:
            run_s = one.ran_s if one.streak >= RESTARTS else 0
            return replace(events or Events(), runs=True, is_interrupted=False, loop_run_s=run_s)
        return events and replace(events, runs=False)

    def _mark(self, id: str, *, is_failing: bool) -> None:
        if is_failing != (id in self.failing):
            self.failing ^= {id}
            self.on_verdict(id)

    def _project_of(self, id: str) -> str:
        """Return the project in which a container is watched; "" if it is not."""
        named = (application for application in self._applications if application.name == self._names[id])
        placing = [application.project for application in named if self._records.host in application.hosts]
        return placing[0] if placing and self._projects[id] not in placing else self._projects[id]

    def _records_changed(self, changed: Collection[str]) -> None:
        if any(key.startswith(keys.placement.prefix()) for key in changed):
            self._applications = self._records.find_all(Application, keys.placement.prefix())
            for name in self._seen:
                self._judge(name)

    def _judge(self, name: str) -> None:
        now, host, seen = time.time() + self._docker_ahead_s, self._records.host, self._seen[name].values()
        by_service: dict[tuple[str, str], list[Observed]] = {}
        failing = set[str]()
        for one in sorted(seen, key=lambda one: one.container.created):
            id, origin = one.container.id, one.container.origin
            judged = one._replace(events=self._events.get(id))
            if origin.project and (project := self._project_of(id)):
                by_service.setdefault((project, origin.service), []).append(judged)
            elif not origin.project and (fails_alone(judged, now) or now < self._loops.ends_at.get(id, 0)):
                failing.add(id)
        problems, self._services[name] = [], []
        for (project, service), replicas in by_service.items():
            if faults := list(faults_of(replicas, host, now, project=project)):
                failing.update(id for id, _ in faults)
                problems.append(faults[0][1].of(Application.kind, name, project, seen_by=host))
            stopped = (one.container for one in replicas if not one.container.state.running)
            idle = tuple(one.name for one in stopped if one.has_run or one.has_failed_start)
            state = state_of(replicas, now)
            self._services[name].append(
                ServiceReport(
                    project=project,
                    application=name,
                    service=service,
                    state=state,
                    idle=idle,
                    was_stopped=any(one.was_stopped for one in replicas),
                )
            )
        self._faults.replace(f"application {name}", problems)
        for id in self._seen[name]:
            self._mark(id, is_failing=id in failing)
        deadlines = [one.stable_at if one.is_looping(now) else one.start_due_at for one in seen]
        deadlines += (one.stop_due_at for one in seen)
        deadlines += (self._loops.ends_at.get(id, 0) for id in self._seen[name])
        if name in self._timers:
            self._timers.pop(name).cancel()
        if ends := [deadline for deadline in deadlines if deadline > now]:
            self._timers[name] = asyncio.get_running_loop().call_later(min(ends) - now, self._judge, name)
        if not seen:
            del self._seen[name], self._services[name]
        self._report_services()

    def _report_services(self) -> None:
        is_complete = self._awaited is not None and not self._awaited
        services = tuple(chain.from_iterable(self._services.values())) if is_complete else None
        one_offs = tuple(sorted(self._one_offs.values()))
        self._faults.set_containers(replace(self._faults.containers, services=services, one_offs=one_offs))
