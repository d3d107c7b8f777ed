"""The guard of applications: a service that belongs to other hosts does not start on this one.

Rule 1: the replica decides, so no manager is needed. It is read again before a refusal, if the store answers.
Rule 2: the driver refuses the start. A container that it could not judge, because Docker did not name it or
did not ask, is stopped at its inspection.
Rule 3: a changed record stops no container that runs already, because the record may be an old backup's.
Rule 4: `docker compose run` works on every host. A hook is refused as its service is, and so is a job
that Docker runs, if it has a schedule or data.
Rule 5: a service does not start without its data (`data.py`). A superseded container loses its ports, and so
its names, backends, published ports and connections. It is stopped only if it can be reached without Plait.
"""

import asyncio
import time
from collections.abc import Collection, Iterable
from contextlib import suppress
from functools import partial
from typing import NamedTuple

import structlog
from msgspec.structs import replace

from plait.agent.frontend import Site
from plait.docker.containers.data import DataKeeper
from plait.docker.containers.identities import Identities
from plait.docker.containers.inventory import Doubts, Several
from plait.docker.driver.endpoints import DockerEndpoints
from plait.frontends.engines.work_queue import UNAVAILABLE, WorkQueue
from plait.intent import IntentError
from plait.intent.cluster.applications import container_ports
from plait.migrations.applications import awaits_application, part_of, taken_over
from plait.model.checks import Invalid
from plait.model.compose.applications import Application, DataMount, Mode
from plait.model.compose.service_data import GUIDE, ServiceData
from plait.model.compose.volumes import data_among
from plait.model.engines.docker import MOVED_NOTES, OVERRIDE_FILE, DockerNetwork, MovedProject
from plait.model.health.causes import application_scope
from plait.model.health.fault_kinds import SERVICE_MISPLACED, SERVICE_SUPERSEDED
from plait.model.health.faults import Fault
from plait.net.docker.containers import ComposeOrigin, Container, ListedContainer, is_job_run
from plait.net.docker.engine import DockerEngine
from plait.net.http.unix_http import HttpError
from plait.store import keys

log = structlog.get_logger("plait.docker")


class _Refusal(NamedTuple):
    """The hosts of a service, and the time of day since which this host refuses it."""

    hosts: str
    since: float


class PlacementGuard:
    """Judges this host's containers."""

    def __init__(
        self,
        site: Site,
        engine: DockerEngine,
        queue: WorkQueue,
        endpoints: DockerEndpoints,
        identities: Identities,
        doubts: Doubts,
    ) -> None:
        self._doubts = doubts
        self._site, self._engine, self._queue = site, engine, queue
        self._host, self._records = site.config.host, site.own.records
        self._moved = self._read_moved()
        self._projects: dict[str, str] = {}
        """The projects of this host's Docker networks, by Docker's ids."""
        self._refusals: dict[tuple[str, str, str], _Refusal] = {}
        """By project, application and service."""
        self._optional: set[tuple[str, str, str]] = set()
        """Likewise, the services and jobs that need no host, and have no data."""
        self._stopped: dict[str, list[str]] = {}
        """The containers of rule 2 by id, with the projects of their networks."""
        self._endpoints, self._identities = endpoints, identities
        self.cut_off: set[str] = set()
        """The ids of the running containers of rule 5."""
        self.data = DataKeeper(site, queue, doubts)
        self._read_records()
        self._records.watchers.append(self._records_changed)
        for moved in self._moved.values():
            queue.add(moved.project, self._take_over)

    def put(self, moved: MovedProject) -> None:
        """Note a move, or a move back."""
        self._records.note(MOVED_NOTES, moved.project, moved if moved.is_moved or moved.labels else None)
        self._moved = self._read_moved()
        self._queue.add(moved.project, self._take_over)
        self._read_records()
        self._doubts.add(Several.JUDGED)

    def _read_moved(self) -> dict[str, MovedProject]:
        noted = self._records.notes(MOVED_NOTES, MovedProject)
        return {name: moved for name, moved in noted.items() if moved.is_moved}

    async def check_start(self, docker: DockerNetwork, *, endpoint: str = "", name: str = "") -> None:
        """Raise Invalid if the container with this endpoint or name must not start, or StoreError."""
        await self._site.own.loaded()
        has_refusals = any(project == docker.project for project, _, _ in self._refusals)
        if not (has_refusals or self.data.lacks_any(docker.project)):
            return
        if (starting := await self._refused_at(docker, endpoint, name=name)) is None:
            return
        await self.check_service(docker, (await self._identities.starting(starting)).container)

    async def check_service(self, docker: DockerNetwork, container: ListedContainer) -> None:
        """Raise Invalid if a service's container must not start, and so neither must its hooks."""
        if self._start_error(container, docker.project):
            await self._site.own.refresh()
        if error := self._start_error(container, docker.project):
            raise error

    async def follow_hook(self, hook: Container, service: ListedContainer) -> None:
        """Apply rule 2 to a hook. Raises as `DockerEngine`."""
        await self._follow_passing(hook, ComposeOrigin.of(service.labels))

    async def _follow_passing(self, run: Container, origin: ComposeOrigin) -> None:
        """Apply rule 2 to a hook or a job, whose stopped container is no problem."""
        projects = [self._projects.get(joined.network_id, "") for joined in run.joined]
        projects += [self._moved[origin.project].placed_in] if origin.project in self._moved else []
        if is_job_run(run.labels):
            projects = [one for one in projects if (one, *origin[:2]) not in self._optional]
        if run.state.running and self._refusal(origin, projects):
            await self._site.own.refresh()
            if (refusal := self._refusal(origin, projects)) and run.state.has_started_after(refusal.since):
                await self._stop(run, projects)

    def check_return(self, docker: DockerNetwork, workload: str) -> None:
        """Raise Invalid for a superseded container that dockerd starts while it answers no request."""
        application, _, service = workload.partition("/")
        origin = ComposeOrigin(application, service)
        if self._superseded(origin, [docker.project]) and (error := self._error(origin, docker.project)):
            raise error

    def _start_error(self, container: ListedContainer, project: str) -> Invalid | None:
        origin = ComposeOrigin.of(container.labels)
        if is_job_run(container.labels):
            job = ComposeOrigin.of_any(container.labels)
            origin = origin if (project, job.project, job.service) in self._optional else job
        mounts = [mount.recorded(origin.folder) for mount in container.mounts or () if mount.has_data]
        return self._error(origin, project, mounts)

    def _error(
        self, origin: ComposeOrigin, project: str, mounts: Collection[DataMount] = ()
    ) -> Invalid | None:
        workload = f"{origin.project}/{origin.service}"
        if refusal := self._refusal(origin, [project]):
            return Invalid(
                f"service {workload} belongs to {refusal.hosts}, not to {self._host}",
                "run 'plait docker move' in the project's folder, which starts only this host's services",
            )
        arrival = self.data.arrival(origin, project, mounts)
        if arrival is None or not arrival.needs_move or self._awaits_take_over(origin):
            return None
        problem = f"the data of service {workload} is on {arrival.whereabouts}"
        if former := ", ".join(sorted({name for need in arrival.needs for name, _ in need.former_users})):
            problem = (
                f"service {workload} has the volumes of {former}, whose data is on {arrival.whereabouts}"
            )
        elif arrival.is_further and data_among(arrival.data.application, origin.service, mounts):
            problem += f", and {self._host} would begin a separate copy"
        elif arrival.is_further and not arrival.data.needs_handover(arrival.machine):
            return None  # This host's files give it no volume.
        return Invalid(
            problem,
            f"run 'plait docker move --add {origin.service} --only', which checks the volumes ({GUIDE})",
        )

    async def follow(self, id: str, container: Container | None) -> list[Fault | str]:
        """Return an inspected container's problems, and apply rules 2 and 5. Raises as `DockerEngine`."""
        self.cut_off.discard(id)
        if container is None:
            self._stopped.pop(id, None)
            self.data.forget(id)
            return []
        if is_job_run(container.labels):
            await self._follow_passing(container, ComposeOrigin.of_any(container.labels))
        origin = container.origin
        named = {"container": container.name, "workload": f"{origin.project}/{origin.service}"}
        moved = self._moved.get(origin.project)
        networks = container.joined if container.state.running else container.networks.values()
        projects = [self._projects.get(joined.network_id, "") for joined in networks]
        is_on_plait = bool(projects) and all(projects)
        projects.append(moved.placed_in if moved else "")
        self.data.note(container, projects)
        if not container.state.running:
            refusal = self._refusal(origin, self._stopped.get(id, ()))
            if refusal is None or self._has_only_data(origin, projects):
                return []
            return [SERVICE_MISPLACED(state="was stopped", hosts=refusal.hosts, **named)]
        if moved and not moved.placed_in:
            self._queue.add(moved.project, self._take_over)
        if self._refusal(origin, projects) or self._superseded(origin, projects):
            await self._site.own.refresh()
        superseded = self._superseded(origin, projects)
        if superseded is not None and not await self._cut_off(container):
            await self._stop(container, projects)
        refusal = self._refusal(origin, projects)
        if refusal and container.state.has_started_after(refusal.since):
            await self._stop(container, projects)
        if superseded is not None:
            return [SERVICE_SUPERSEDED(hosts=superseded.whereabouts(self.data.machine), **named)]
        if refusal:
            if self._has_only_data(origin, projects):
                return []
            fault = SERVICE_MISPLACED(state="runs here", hosts=refusal.hosts, **named)
            return [fault.caused_by(tuple(application_scope(own, origin.project) for own in projects if own))]
        if moved and origin.service in moved.services and not origin.has_override:
            application = self._application(moved)
            if not (is_on_plait and application and origin.service in application.services_of(self._host)):
                return [f"was started without {OVERRIDE_FILE}: run 'plait docker move' in {moved.folder}"]
        return []

    async def _cut_off(self, container: Container) -> bool:
        """Take a container's ports, and return whether it has no other path to its clients."""
        self.cut_off.add(container.id)
        is_isolated = bool(container.joined)
        for joined in container.joined:
            docker = self._records.find(DockerNetwork, keys.docker(self._host, joined.network_id))
            if docker is None or docker.has_docker_gateway:
                is_isolated = False
            if (port := await self._endpoints.port(joined.endpoint_id)) is not None:
                self._site.own.lose(port, "another machine had its service's data")
        return is_isolated

    async def _stop(self, container: Container, projects: list[str]) -> None:
        hosts = refusal.hosts if (refusal := self._refusal(container.origin, projects)) else ""
        log.info(
            "stopping a container whose service belongs to another host",
            container=container.name,
            hosts=hosts,
        )
        self._stopped[container.id] = projects
        with suppress(HttpError):  # A relay passes no such request on.
            await self._engine.stop(container.id)

    def _superseded(self, origin: ComposeOrigin, projects: Iterable[str]) -> ServiceData | None:
        data = self.data.of(origin, projects)
        if data and data.is_superseded(self.data.machine) and not self._awaits_take_over(origin):
            return data
        return None

    def _has_only_data(self, origin: ComposeOrigin, projects: Iterable[str]) -> bool:
        """Whether the service's hosts lack this one's data. The status has a remedy that keeps it."""
        data = self.data.of(origin, projects)
        return data is not None and data.is_left_behind and self._host in data.hosts

    def _awaits_take_over(self, origin: ComposeOrigin) -> bool:
        return awaits_application(self._moved.get(origin.project), origin)

    def _application(self, moved: MovedProject) -> Application | None:
        stored = self._records.find_all(Application, keys.placement.prefix())
        return next((a for a in stored if (a.project, a.name) == (moved.placed_in, moved.project)), None)

    def _refusal(self, origin: ComposeOrigin, projects: Iterable[str]) -> _Refusal | None:
        if self._awaits_take_over(origin):
            return None
        refusals = (self._refusals.get((project, origin.project, origin.service)) for project in projects)
        return next(filter(None, refusals), None)

    async def _refused_at(self, docker: DockerNetwork, endpoint: str, *, name: str) -> ListedContainer | None:
        """Return the container with this endpoint or name, if it is starting and must not."""
        with suppress(*UNAVAILABLE):
            async with asyncio.timeout(self._identities.list_timeout_s()):
                refused = {
                    listed.name: listed
                    for listed in await self._engine.stopped_containers()
                    if self._start_error(listed, docker.project)
                }
                if refused and not name:
                    name = (await self._engine.endpoint_names(docker.id)).get(endpoint, "")
                return refused.get(name)
        return None

    def _records_changed(self, changed: Collection[str]) -> None:
        if any(key.startswith((keys.DOCKER, keys.placement.prefix())) for key in changed):
            self._read_records()

    def _read_records(self) -> None:
        self._projects = {docker.id: docker.project for docker in self._records.dockers()}
        projects = {*self._projects.values(), *(moved.placed_in for moved in self._moved.values())} - {""}
        self._site.own.replica.keep("applications", [keys.placement.prefix(name) for name in projects])
        before, self._refusals, self._optional = self._refusals, {}, set()
        for application in self._records.find_all(Application, keys.placement.prefix()):
            optional = {service.name for service in application.services if service.mode is Mode.OPTIONAL}
            optional -= {copy.service for copy in application.data_copies}
            self._optional.update((application.project, application.name, name) for name in optional)
            for service in (each for each in application.services if each.is_refused_on(self._host)):
                key = application.project, application.name, service.name
                since = before[key].since if key in before else time.time()
                self._refusals[key] = _Refusal(", ".join(service.hosts), since)
        self.data.read_records()
        if self._refusals != before:
            self._doubts.add(Several.JUDGED)

    async def _take_over(self, name: str) -> bool:
        """Store this host's part of a moved project that has no application."""
        if (moved := self._moved.get(name)) is None or moved.placed_in:
            return True
        here, project = part_of(name, await self._engine.containers(), self._projects)
        ports = await container_ports(self._site.store, project)
        if not here or self._moved.get(name) != moved:
            return True  # The inspection of its next container repeats this step.
        edit = partial(taken_over, moved=moved, host=self._host, here=here, ports=ports)
        try:
            await self._site.transact(project, lambda intent: intent.applications.change(name, edit))
        except IntentError:
            return False
        except Invalid:
            return True  # No application can have its name.
        if self._moved.get(name) == moved:
            self.put(replace(moved, placed_in=project))
        return True
