"""The health of this host's part of each application: Docker's health checks, and crash loops.

Rule 1: a fault belongs to a service on this host, so it lasts while one failing container replaces another.
Rule 2: `RESTARTS` restarts, each within `STREAK_S` of the last, are a crash loop. It ends when the container
has run twice as long as the last time, and at least `STABLE_S`, or exits with 0 after `WORK_S`.
Rule 3: the store shows a stopped server by its missing port. Only one that never has a port is reported here.
Rule 4: Compose replaces all containers before it starts the first, so a new one has `DEPLOY_S` for its start.
"""

import asyncio
import time
from collections.abc import Collection, Iterator, Sequence
from datetime import datetime
from itertools import chain
from typing import NamedTuple

import msgspec

from plait.agent.faults import Faults
from plait.agent.replica.records import ReplicaRecords
from plait.model import fault_kinds
from plait.model.applications import Application, Mode
from plait.model.entities import Problem
from plait.model.faults import Fault
from plait.net.docker.containers import Container
from plait.store import keys

RESTARTS = 3
STREAK_S = 600.0
STABLE_S = 20.0
WORK_S = 10.0
DEPLOY_S = 45.0


class Observed(NamedTuple):
    """A container's last inspection, its restarts in a row, and its last whole run's duration and result."""

    container: Container
    streak: int
    ran_s: float = 0
    has_succeeded: bool = False

    @property
    def stable_at(self) -> float:
        """The time at which its present run ends a crash loop."""
        return _seconds(self.container.state.started_at) + min(STREAK_S, max(STABLE_S, 2 * self.ran_s))

    @property
    def start_due_at(self) -> float:
        """The time until which it counts as being deployed; 0 after the first attempt to start it."""
        state = self.container.state
        if state.status != "created" or state.error:
            return 0
        return _seconds(self.container.created) + DEPLOY_S

    def is_looping(self, now: float) -> bool:
        state = self.container.state
        if self.streak < RESTARTS or not state.running:
            return False
        return state.status == "restarting" or now < self.stable_at


def observed(before: Observed | None, container: Container) -> Observed:
    """Return the state after an inspection. Docker counts restarts by the policy until a user's start."""
    if before is None or container.restart_count < before.container.restart_count:
        # The times of earlier restarts are unknown. They count, so that a loop outlasts the agent's restart.
        return Observed(container, container.restart_count)
    restarts = container.restart_count - before.container.restart_count
    if not restarts:
        return before._replace(container=container)
    ran_s = _seconds(container.state.finished_at) - _seconds(before.container.state.started_at)
    if before.has_succeeded and ran_s >= WORK_S and restarts == 1:
        return Observed(container, 0)
    earlier = before.streak if ran_s < STREAK_S else 0
    # If inspections have missed a run, that time includes Docker's pauses.
    return Observed(container, earlier + restarts, ran_s if restarts == 1 else 0)


def _seconds(moment: str) -> float:
    return msgspec.convert(moment, datetime).timestamp()


def problems_of(
    application: Application, host: str, seen: Collection[Observed], now: float
) -> Iterator[Problem]:
    """Yield at most one problem for each service that has containers on a host of the application."""
    if host not in application.hosts:
        return
    by_service: dict[str, list[Observed]] = {}
    for one in seen:
        origin = one.container.origin
        if origin.project == application.name:
            by_service.setdefault(origin.service, []).append(one)
    for name, replicas in sorted(by_service.items()):
        service = application.service_named(name)
        fault = _failure(name, host, replicas, now)
        is_stopped = not any(one.container.state.running or now < one.start_due_at for one in replicas)
        if is_stopped and service and service.mode is Mode.UNSEEN and host in service.hosts:
            fault = fault_kinds.REPLICA_STOPPED(service=name, host=host)
        if fault is not None:
            yield fault.of(Application.kind, application.name, application.project, seen_by=host)


def _failure(service: str, host: str, replicas: Sequence[Observed], now: float) -> Fault | None:
    for replica in replicas:
        if replica.is_looping(now):
            return fault_kinds.SERVICE_RESTARTS(service=service, host=host, container=replica.container.name)
    for container in (replica.container for replica in replicas):
        # Docker also calls each stopped or restarting container with a health check unhealthy.
        state = container.state
        if state.status in ("running", "paused") and state.health and state.health.status == "unhealthy":
            return fault_kinds.SERVICE_UNHEALTHY(service=service, host=host, container=container.name)
    return None


class ApplicationHealth:
    """Reports the problems of inspected containers. Only a crash loop or a deployment needs a timer."""

    def __init__(self, records: ReplicaRecords, faults: Faults) -> None:
        self._records, self._faults = records, faults
        self._projects: dict[str, str] = {}
        """The Compose project of each container."""
        self._seen: dict[str, dict[str, Observed]] = {}
        """By project and id. A container's change has only its own project judged again."""
        self._deploying: dict[str, list[str]] = {}
        self._timers: dict[str, asyncio.TimerHandle] = {}
        self._applications = records.find_all(Application, keys.placement.prefix())
        records.watchers.append(self._records_changed)

    @property
    def ids(self) -> Collection[str]:
        """The containers that it knows. They may have been removed while events were missed."""
        return self._projects.keys()

    def note(self, id: str, container: Container | None) -> None:
        """Take an inspection; None: the container is gone."""
        if container is not None and container.origin.project:
            project = self._projects[id] = container.origin.project
            seen = self._seen.setdefault(project, {})
            seen[id] = observed(seen.get(id), container)
            self._report(project)
        elif project := self._projects.pop(id, ""):
            del self._seen[project][id]
            self._report(project)

    def note_exit(self, id: str, *, has_succeeded: bool) -> None:
        """Take the event of a container's end. After its restart, an inspection always has exit code 0."""
        if id in self._projects:
            seen = self._seen[self._projects[id]]
            seen[id] = seen[id]._replace(has_succeeded=has_succeeded)

    def _records_changed(self, changed: Collection[str]) -> None:
        if any(key.startswith(keys.placement.prefix()) for key in changed):
            self._applications = self._records.find_all(Application, keys.placement.prefix())
            for project in self._seen:
                self._report(project)

    def _report(self, project: str) -> None:
        now, seen = time.time(), self._seen[project].values()
        problems: list[Problem] = []
        for application in self._applications:
            if application.name == project:
                problems += problems_of(application, self._records.host, seen, now)
        self._faults.replace(f"application {project}", problems)
        origins = [one.container.origin for one in seen if now < one.start_due_at]
        self._deploying[project] = [f"{project}/{new.service}" for new in origins]
        self._faults.set_deploying(tuple(sorted(chain.from_iterable(self._deploying.values()))))
        deadlines = [one.stable_at if one.is_looping(now) else one.start_due_at for one in seen]
        if project in self._timers:
            self._timers.pop(project).cancel()
        if ends := [deadline for deadline in deadlines if deadline > now]:
            loop = asyncio.get_running_loop()
            self._timers[project] = loop.call_later(min(ends) - now, self._report, project)
        if not seen:
            del self._seen[project], self._deploying[project]
