"""Following this host's containers: their names and labels take effect, and leftovers of crashes go.

    dockerd answers   --> every container is inspected, and endpoints without a container are removed
    an event          --> its container is inspected

Rule 1: an event only names the container to inspect. After an outage all containers are inspected again.
A failed inspection is repeated, and is a problem of the host until it succeeds.
Rule 2: a leftover existed before Docker was asked, and Docker, asked container by container, does not have
it. Each inspection waits until Docker has finished with the container, so an endpoint in the making is no
leftover.
"""

import asyncio
from contextlib import aclosing, suppress
from typing import Any

import msgspec
import structlog
from msgspec.structs import replace

from plait.agent.frontend import Site
from plait.frontends.attachments import Attachments
from plait.frontends.docker.describing import Describer, lacks_default_route, member_of
from plait.frontends.docker.dns_servers import DnsServers
from plait.frontends.docker.endpoints import PREFIX, DockerEndpoints, key_of
from plait.frontends.docker.engine import Container, DockerEngine, DockerEvent
from plait.frontends.docker.moved import MovedProject, MovedProjects
from plait.frontends.docker.networks import DockerNetworks
from plait.frontends.docker.service_labels import SERVICE_ID, ServiceLabels
from plait.frontends.docker.starting import StartingContainers
from plait.frontends.engines import labels
from plait.frontends.engines.containers import problem_of
from plait.frontends.http import HttpError
from plait.frontends.plugging import read_call
from plait.intent import IntentError, NotFound
from plait.model import fault_kinds
from plait.model.faults import Fault
from plait.model.services import Readiness
from plait.model.view.records import Key
from plait.retry import Retry
from plait.store import keys
from plait.store.api import StoreError
from plait.store.follow import Changes, follow

log = structlog.get_logger("plait.docker")

AT_ONCE = 8
"""Containers inspected at the same time; the inspection of one that is being started waits for its start."""
_ENGINE = "Docker engine"
_TROUBLE = (OSError, HttpError, msgspec.DecodeError)


class ContainerFollower:
    """Inspects this host's containers, applies their names and labels, and reports their problems."""

    def __init__(
        self,
        site: Site,
        attachments: Attachments,
        networks: DockerNetworks,
        endpoints: DockerEndpoints,
        service_labels: ServiceLabels,
        starting: StartingContainers,
    ) -> None:
        self._site = site
        self._attachments = attachments
        self._networks = networks
        self._endpoints = endpoints
        self._service_labels = service_labels
        self._engine = DockerEngine.of(site)
        self._to_inspect = [asyncio.Queue[str]() for _ in range(AT_ONCE)]
        self._starting = starting
        self._reconciler = attachments.containers
        self._describer = Describer(site, networks, endpoints, self._engine)
        self._dns_servers = DnsServers(site)
        self._moved = MovedProjects(site)
        self._running: dict[str, Container] = {}
        """The last inspection of each running container or guest."""
        self._started: set[str] = set()
        """The containers that run, as the events say. Inspections follow later."""
        self._queued: set[str] = set()
        self._signals: dict[str, set[int]] = {}
        """The signals that each container has received since its start. An inspection does not show them."""
        self._guests: dict[str, tuple[str, Container]] = {}
        """Labelled containers in the network namespaces of others, each with the id of that owner."""
        self._failed: set[str] = set()
        self._has_problems = asyncio.Event()
        site.engine.on_dirty(self._view_changed, endpoints=False)

    async def run(self) -> None:
        """Until cancelled."""
        await self._site.engine.gate.opened()
        async with asyncio.TaskGroup() as group:
            group.create_task(self._read_events())
            group.create_task(self._follow_services())
            group.create_task(self._service_labels.run())
            group.create_task(self._retry_failed())
            for queue in self._to_inspect:
                group.create_task(self._inspect_queued(queue))

    async def note_move(self, request: dict[str, Any]) -> None:
        """Answer the call of `plait docker move`. Raises NotNow."""
        self._moved.put(read_call("moved", request, MovedProject))
        for id in self._failed:
            self._inspect_later(id)

    async def _read_events(self) -> None:
        """For ever: read Docker's events and note the containers to inspect."""
        async for retry in Retry():
            try:
                async with aclosing(self._engine.events()) as events:
                    async for event in events:
                        if event is None:
                            self._starting.has_started = True
                            await self._inspect_all()
                            self._site.engine.faults.clear(_ENGINE)
                            retry.succeeded()
                        elif event.container is not None:
                            await self._on_event(event.container, event)
                        elif (event.kind, event.action) == ("network", "create"):
                            self._networks.know(await self._engine.networks())
                        elif event.kind == "service":
                            await self._write_service_labels()
                log.info("Docker has ended, waiting for it")
            except (*_TROUBLE, StoreError) as error:
                log.debug("Docker can't be followed, trying again", reason=str(error))
                if isinstance(error, StoreError):
                    self._site.engine.faults.clear(_ENGINE)
                else:
                    await self._report_silence(error)
            self._starting.has_started = False
            self._endpoints.may_have_leftovers = True
            self._networks.settle()
            self._signals.clear()  # Events are missed, so their containers may start again.

    async def _report_silence(self, error: Exception) -> None:
        """A Docker that does not answer is a fault only while it has containers in Plait's networks."""
        faults = self._site.engine.faults
        with suppress(OSError):
            if await self._attachments.keys(PREFIX):
                faults.set(_ENGINE, fault_kinds.DOCKER_SILENT(error=error))
            else:
                faults.clear(_ENGINE)

    async def _write_service_labels(self) -> None:
        """A swarm's manager needs the store for this, and its own containers must not wait."""
        try:
            await self._service_labels.write()
        except StoreError:
            self._service_labels.write_later()

    async def _on_event(self, id: str, event: DockerEvent) -> None:
        if event.kind == "network" and id not in self._started:
            return  # The event of its start follows, or that of its end has come.
        if event.action in ("start", "die", "destroy"):
            (self._started.add if event.action == "start" else self._started.discard)(id)
            self._signals.pop(id, None)
        elif event.signal is not None:
            self._signals.setdefault(id, set()).add(event.signal)
            await self._drain(id)
        self._inspect_later(id)

    async def _drain(self, id: str) -> None:
        """Drain a container that has received its stop signal, because its inspection may take too long."""
        record = self._reconciler.containers.get(self._guests[id][0] if id in self._guests else id)
        if record and id in self._running and self._readiness(self._running[id]) is Readiness.STOPPING:
            members = (replace(m, readiness=Readiness.STOPPING) if m.id == id else m for m in record.members)
            await self._reconciler.put(replace(record, members=tuple(members)))

    def _readiness(self, container: Container) -> Readiness:
        if not container.state.is_healthy:
            return Readiness.UNREADY
        is_stopping = not container.stop_signals.isdisjoint(self._signals.get(container.id, ()))
        return Readiness.STOPPING if is_stopping else Readiness.READY

    def _view_changed(self, dirty: set[Key]) -> None:
        """Inspect the containers that have lost a port, or for which a changed router may be a problem."""
        gone = {key.id for key in dirty if key.kind == "port" and not self._site.own.records.port(key.id)}
        has_new_routes = any(key.kind == "router" for key in dirty)
        for id, record in self._reconciler.containers.items() if gone or has_new_routes else ():
            has_lost_port = any(endpoint.port in gone for endpoint in record.endpoints)
            if id in self._running and (
                has_lost_port or (has_new_routes and lacks_default_route(self._running[id]))
            ):
                self._inspect_later(id)

    async def _follow_services(self) -> None:
        """For ever: inspect all tasks again when labels of services have changed."""
        async with aclosing(follow(self._site.store, keys.SERVICE_LABELS)) as events:
            async for event in events:
                if isinstance(event, Changes):
                    for id in [id for id, task in self._running.items() if SERVICE_ID in task.labels]:
                        self._inspect_later(id)

    async def _inspect_queued(self, queue: asyncio.Queue[str]) -> None:
        """For ever: inspect one container after the other; several events may lead to one inspection."""
        retry = Retry()
        while True:
            self._queued.remove(id := await queue.get())
            try:
                await self._sync_container(id)
                retry.succeeded()
            except StoreError:
                self._inspect_later(id)
                await retry.pause()
            except _TROUBLE as error:
                self._inspection_failed(id, error)

    def _inspection_failed(self, id: str, error: Exception) -> None:
        """Report the failure as the container's problem, so that `_retry_failed` repeats the inspection."""
        problem = (
            f"container {id[:12]} can't be inspected ({' '.join(str(error).split())}), so its names and "
            f"labels are not applied: check that 'docker inspect {id[:12]}' works"
        )
        # Without Docker, `_read_events` reports the outage, and inspects all containers after it.
        self._report_problems(id, *([problem] if self._starting.has_started else ()))

    def _inspect_later(self, id: str) -> None:
        """Queue a container for inspection, always by the same task, so that inspections never overlap."""
        if id not in self._queued:
            self._queued.add(id)
            self._to_inspect[hash(id) % AT_ONCE].put_nowait(id)

    # -- everything

    async def _inspect_all(self) -> None:
        existing = await self._endpoints.existing()
        dockers = await self._networks.all()
        await self._write_service_labels()
        self._networks.know(await self._engine.networks())
        known = set(self._networks.names.values())
        containers = [
            await self._engine.container(container.id) for container in await self._engine.containers()
        ]
        network_of = {docker.id: docker.network for docker in dockers}
        living = {
            key_of(network_of[joined.network_id], joined.mac_address.lower())
            for container in containers
            if container is not None
            for joined in container.joined
            if joined.network_id in network_of
        }
        for key in existing:
            if key not in living:
                await self._endpoints.detach(key)
                log.info("leftover of Docker removed", attachment=key)
        self._endpoints.may_have_leftovers = False
        faults, leaks = self._site.engine.faults, []
        for docker in dockers:
            if docker.id not in known and not self._networks.is_young(docker.id):
                await self._networks.remove(docker.id)
                log.info("leftover of Docker removed", network=docker.id[:12])
                continue
            try:
                await self._networks.keep_in(docker)
            except IntentError as error:
                log.warning("internal network leads out", network=docker.id[:12], reason=str(error))
                leaks.append(
                    fault_kinds.INTERNAL_EGRESS(
                        network=docker.id[:12], reason=error.problem, remedy=error.way_out
                    )
                )
        faults.set("internal networks", *leaks)
        # Guests first: without them, their owners' ports would leave their services.
        for container in filter(None, containers):
            await self._note_guest(container.id, container)
        self._started = {
            container.id for container in containers if container is not None and container.state.running
        }
        recorded = (id for id, record in self._reconciler.containers.items() if not record.namespace)
        for id in self._started.union(recorded, self._running, self._guests):
            self._inspect_later(id)

    # -- one container

    async def _sync_container(self, id: str) -> None:
        """Inspect a container, and apply what has changed. Raises StoreError, and as `DockerEngine`."""
        container = await self._engine.container(id)
        before = self._running.pop(id, None)
        if container is not None and container.state.running:
            self._running[id] = container
            self._starting.note(container)
        else:
            self._starting.forget(id)
        if await self._note_guest(id, container) or container is None or not container.state.running:
            self._reconciler.forget(id)
            self._report_problems(id)
            return
        if (of_service := await self._service_labels.of(container.labels)) is None:
            # A new one is closed meanwhile; one that runs stays as it is.
            reason = "no manager of its swarm could read its service's labels yet"
            self._report_problems(id, f"container {container.title!r} waits: {reason}")
            return
        sharing = [
            (container, of_service),
            *((guest, {}) for owner, guest in self._guests.values() if owner == id),
        ]
        members = [
            member_of(inspected, further, self._readiness(inspected)) for inspected, further in sharing
        ]
        record, described = await self._describer.describe(container, members)
        described += self._moved.problems(container.labels)
        problems = [
            problem if isinstance(problem, Fault) else problem_of(members[0], problem)
            for problem in described
        ]
        if not record.endpoints:
            self._reconciler.forget(id)
        elif record != self._reconciler.containers.get(id) or container != before:
            await self._reconciler.put(record)
        ports = filter(None, (self._site.own.records.port(endpoint.port) for endpoint in record.endpoints))
        with suppress(NotFound):
            await self._dns_servers.follow(container.title, container.dns, list(ports))
        if not problems and await self._describer.is_outside(container):
            for member, (inspected, further) in zip(members, sharing, strict=True):
                if ours := [name for name in (*inspected.labels, *further) if name in labels.ALL]:
                    problems.append(
                        problem_of(member, f"is in no network of Plait's, so label {ours[0]} has no effect")
                    )
        self._report_problems(id, *problems)

    async def _note_guest(self, id: str, container: Container | None) -> bool:
        """Return whether a container is a guest; if it has or had labels, have its owner inspected."""
        before = self._guests.get(id)
        is_guest = container is not None and container.owner is not None
        if container is not None and is_guest and _has_labels_in_force(container):
            owner: Container | None = container
            seen = {id}
            while owner is not None and owner.owner is not None and owner.owner not in seen:
                seen.add(owner.owner)
                owner = await self._engine.container(owner.owner)
            if owner is not None and owner.owner is None:
                self._guests[id] = owner.id, container
                self._inspect_later(owner.id)
                return True
        if before is not None:
            self._guests.pop(id, None)
            self._inspect_later(before[0])
        return is_guest

    def _report_problems(self, container: str, *problems: Fault | str) -> None:
        """Show in the host's status what a container asks for and does not have."""
        self._reconciler.report(container, "Docker", problems)
        if not problems:
            self._failed.discard(container)
        else:
            self._failed.add(container)
            self._has_problems.set()

    async def _retry_failed(self) -> None:
        """For ever: inspect containers with problems again, because no event may report their end."""
        retry = Retry()
        while True:
            await self._has_problems.wait()
            await retry.pause()
            for id in self._failed:
                self._inspect_later(id)
            if not self._failed:
                self._has_problems.clear()
                retry.succeeded()


def _has_labels_in_force(guest: Container) -> bool:
    """Whether a guest has labels of Plait's, and runs or is about to."""
    return (guest.state.running or guest.state.status == "created") and any(map(labels.is_ours, guest.labels))
