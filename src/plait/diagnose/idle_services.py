"""The services that don't run although no placement says that they must, and the unwatched projects. Pure.

Rule 1: a server that has run nowhere for `IDLE_S` is a notice, however it has ended. Its failure or its
placement may make it a problem instead.
Rule 2: a record that may be outdated raises nothing, but a service may still run by it.
Rule 3: for `IDLE_S` after its owner has stopped a service, other services may fail for lack of it.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence

from plait.diagnose.containers import ContainerReports, start_remedy
from plait.intent.cluster.containers import Containers
from plait.intent.cluster.silent_hosts import utc_text
from plait.model.compose.applications import Application, Mode
from plait.model.compose.compose_projects import (
    UNWATCHED,
    ProjectName,
    Services,
    compose_projects,
    is_server,
    runs,
)
from plait.model.engines.container_records import ContainerRecord
from plait.model.entities import Problem, RunState, ServiceReport
from plait.model.health import causes, fault_kinds

IDLE_S = 600.0
_COMPOSE_PROJECT = "Compose project"
"""The kind of an unwatched one, which is no application."""
WITHOUT_NETWORK = frozenset(("host", "none"))


class IdleServices:
    """The containers of all hosts at the time `now`."""

    def __init__(
        self,
        containers: Containers,
        applications: Sequence[Application],
        reports: ContainerReports,
        now: float,
    ) -> None:
        self._is_current, self._reports, self._now = containers.is_current, reports, now
        self._projects = compose_projects(containers.records, applications)
        self._placed = {ProjectName(one.project, one.name): one for one in applications}
        self._failed = {(project, workload) for _, project, workload in reports.failures}

    def notices(self) -> Iterator[Problem]:
        for key, services in self._projects.items():
            if key.project != UNWATCHED:
                yield from self._of_idle(key)
            else:
                yield from _of_unwatched(key.name, services, self._is_current)

    def just_stopped(self, key: ProjectName) -> list[str]:
        """Return the services of rule 3."""
        return [
            service
            for service, records in self._idle(key)
            if self._now - _since(records) < IDLE_S
            if any(self._report(key, record).state is RunState.STOPPED for record in records)
        ]

    def _idle(self, key: ProjectName) -> Iterator[tuple[str, list[ContainerRecord]]]:
        """Yield the services that run nowhere, with the containers that may start."""
        application = self._placed.get(key)
        for service, records in self._projects.get(key, {}).items():
            if any(map(runs, records)):
                continue
            placed = application.service_named(service) if application else None
            startable = [record for record in records if not (placed and placed.is_refused_on(record.host))]
            if startable and all(map(self._is_current, startable)):
                yield service, startable

    def _report(self, key: ProjectName, record: ContainerRecord) -> ServiceReport:
        blank = ServiceReport(project=key.project, application=key.name, service=record.service)
        return self._reports.services.get(record.host, {}).get((key.project, blank.workload), blank)

    def _of_idle(self, key: ProjectName) -> Iterator[Problem]:
        application = self._placed.get(key)
        for service, records in self._idle(key):
            placed = application.service_named(service) if application else None
            is_judged = placed is not None and placed.mode is not Mode.OPTIONAL
            if is_judged or (key.project, f"{key.name}/{service}") in self._failed:
                continue
            last = max(records, key=lambda record: record.since)
            was_stopped = self._report(key, last).was_stopped
            if is_server(last, was_stopped=was_stopped) and self._now - last.since >= IDLE_S:
                fault = fault_kinds.SERVICE_IDLE(
                    service=service, time=utc_text(last.since), start=_start(last, records)
                )
                yield fault.caused_by(causes.on_hosts(last.host)).of(Application.kind, key.name, key.project)


def _since(records: Iterable[ContainerRecord]) -> int:
    return max(record.since for record in records)


def _start(last: ContainerRecord, records: Iterable[ContainerRecord]) -> str:
    """Name only the host on which the service ran last, because another one may have older data."""
    if last.has_process:
        return f"run 'docker unpause {last.id[:12]}' on {last.host}"
    have_run = (record for record in records if record.state != "created")
    return start_remedy({last.host: [record.name for record in have_run if record.host == last.host]})


def _of_unwatched(
    name: str, services: Services, is_current: Callable[[ContainerRecord], bool]
) -> Iterator[Problem]:
    """Jobs that have ended don't count, because nothing is left to watch."""
    by_host: dict[str, list[ContainerRecord]] = {}
    for record in (record for records in services.values() for record in records):
        if is_current(record) and (runs(record) or is_server(record)):
            by_host.setdefault(record.host, []).append(record)
    for host, records in by_host.items():
        # A container has no network for a moment while an adoption is undone.
        networks = {network for record in records for network in record.networks}
        needs_move = bool(networks) and networks <= WITHOUT_NETWORK
        fault = fault_kinds.APPLICATION_UNWATCHED(
            services=", ".join(sorted({repr(record.service) for record in records})),
            host=host,
            command="plait docker move" if needs_move else f"plait docker adopt --project-name {name}",
            where="in the project's folder there" if needs_move else "there",
        )
        yield fault.of(_COMPOSE_PROJECT, name, seen_by=host)
