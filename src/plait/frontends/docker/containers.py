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

import msgspec
import structlog

from plait.agent.frontend import Site
from plait.frontends.attachments import Attachments
from plait.frontends.docker.applying import BackendDrainer, LabelledContainer, LabelReconciler
from plait.frontends.docker.dns_servers import DnsServers
from plait.frontends.docker.endpoints import PREFIX, DockerEndpoints, key_of
from plait.frontends.docker.engine import Container, DockerEngine, DockerEvent
from plait.frontends.docker.networks import DockerNetworks
from plait.frontends.docker.service_labels import SERVICE_ID, ServiceLabels
from plait.frontends.engines import labels
from plait.frontends.http import HttpError
from plait.intent import IntentError
from plait.model.services import Service
from plait.model.view.records import Key
from plait.retry import Retry
from plait.store import keys
from plait.store.api import StoreError
from plait.store.follow import Changes, follow

log = structlog.get_logger("plait.docker")

_COMPONENT = "containers"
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
    ) -> None:
        self._site = site
        self._attachments = attachments
        self._networks = networks
        self._endpoints = endpoints
        self._service_labels = service_labels
        self._engine = DockerEngine.of(site)
        self._to_inspect = [asyncio.Queue[str]() for _ in range(AT_ONCE)]
        self._applying = LabelReconciler(site, self._engine, networks, endpoints, DnsServers(site))
        self._stops = BackendDrainer(site)
        self._guests: dict[str, tuple[str, Container]] = {}
        """Labelled containers in the network namespaces of others, each with the id of that owner."""
        self._applied: dict[str, tuple[LabelledContainer, ...]] = {}
        """The state last applied for each running container: itself and its guests."""
        self._services: dict[str, set[str]] = {}
        """The ids of the services that each container's ports are backends of."""
        self._without_route: set[str] = set()
        self._tasks: set[str] = set()
        """The running containers that belong to a swarm's service."""
        self._is_listening = False
        self._problems: dict[str, str] = {}
        self._has_problems = asyncio.Event()
        site.engine.on_dirty(self._view_changed, endpoints=False)

    async def run(self) -> None:
        """Until cancelled."""
        await self._site.engine.gate.opened()
        async with asyncio.TaskGroup() as group:
            group.create_task(self._listen())
            group.create_task(self._follow_services())
            group.create_task(self._service_labels.run())
            group.create_task(self._open())
            group.create_task(self._stops.run())
            for queue in self._to_inspect:
                group.create_task(self._inspect(queue))

    async def _listen(self) -> None:
        """For ever: read Docker's events and note the containers to inspect."""
        async for retry in Retry():
            try:
                async with aclosing(self._engine.events()) as events:
                    async for event in events:
                        if event is None:
                            self._is_listening = True
                            await self._inspect_all()
                            self._site.engine.faults.clear(_ENGINE)
                            retry.succeeded()
                        elif event.container is not None:
                            self._changed(event.container, event)
                        elif (event.kind, event.action) == ("network", "create"):
                            self._networks.know(await self._engine.networks())
                        elif event.kind == "service":
                            await self._service_labels.write()
                log.info("Docker has ended, waiting for it")
            except (*_TROUBLE, StoreError) as error:
                log.debug("Docker can't be followed, trying again", reason=str(error))
                if isinstance(error, StoreError):
                    self._site.engine.faults.clear(_ENGINE)
                else:
                    await self._report_silence(error)
            self._is_listening = False
            self._networks.settle()
            self._stops.forget()

    async def _report_silence(self, error: Exception) -> None:
        """A Docker that does not answer is a fault only while it has containers in Plait's networks."""
        faults = self._site.engine.faults
        with suppress(OSError):
            if await self._attachments.keys(PREFIX):
                text = f"Docker does not answer ({error}), so labels are not followed"
                faults.set(_ENGINE, f"{text}: start Docker, or correct option docker_engine")
            else:
                faults.clear(_ENGINE)

    def _changed(self, container: str, event: DockerEvent) -> None:
        self._stops.hear(container, event)
        self._inspect_later(container)

    def _view_changed(self, dirty: set[Key]) -> None:
        """Inspect the containers for which a changed service or router may be a problem."""
        view = self._site.engine.view
        changed = {key.id for key in dirty if key.kind == "service" and view.get(Service, key.id)}
        ids = {id for id, services in self._services.items() if services & changed} if changed else set()
        if any(key.kind == "router" for key in dirty):
            ids |= self._without_route
        for id in ids:
            self._applied.pop(id, None)
            self._inspect_later(id)

    async def _follow_services(self) -> None:
        """For ever: inspect all tasks again when labels of services have changed."""
        async with aclosing(follow(self._site.store, keys.SERVICE_LABELS)) as events:
            async for each in events:
                if isinstance(each, Changes):
                    for id in self._tasks:
                        self._inspect_later(id)

    async def _inspect(self, queue: asyncio.Queue[str]) -> None:
        """For ever: inspect one container after the other; several events may lead to one inspection."""
        retry = Retry()
        while True:
            id = await queue.get()
            try:
                await self._follow(id)
                retry.succeeded()
            except StoreError:
                queue.put_nowait(id)
                await retry.pause()
            except _TROUBLE as error:
                self._inspection_failed(id, error)

    def _inspection_failed(self, id: str, error: Exception) -> None:
        """Report the failure as the container's problem, so that `_open` repeats the inspection."""
        self._applied.pop(id, None)
        problem = (
            f"container {id[:12]} can't be inspected ({' '.join(str(error).split())}), so its names and "
            f"labels are not applied: check that 'docker inspect {id[:12]}' works"
        )
        # Without a connection to Docker, `_listen` reports the outage, and inspects all containers after it.
        self._note(id, problem if self._is_listening else None)

    def _inspect_later(self, id: str) -> None:
        """Queue a container for inspection, always by the same task, so that inspections never overlap."""
        self._to_inspect[hash(id) % AT_ONCE].put_nowait(id)

    # -- everything

    async def _inspect_all(self) -> None:
        existing = await self._attachments.keys(PREFIX)
        dockers = await self._networks.all()
        await self._service_labels.write()
        self._networks.know(await self._engine.networks())
        known = set(self._networks.names.values())
        containers = [await self._engine.container(each.id) for each in await self._engine.containers()]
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
                text = (
                    f"Docker's internal network {docker.id[:12]} has egress, {error}, and restart the agent"
                )
                leaks.append(faults.problem(text))
        faults.replace("internal networks", leaks)
        # Guests first: without them, their owners' ports would leave their services.
        for container in filter(None, containers):
            await self._note_guest(container.id, container)
        running = {each.id for each in containers if each is not None and each.state.running}
        for id in running | self._applied.keys() | self._guests.keys():
            self._inspect_later(id)

    # -- one container

    async def _follow(self, id: str) -> None:
        """Inspect a container, and apply what has changed. Raises StoreError, and as `DockerEngine`."""
        container = await self._engine.container(id)
        if await self._note_guest(id, container):
            self._note(id, None)
            return
        if container is None or not container.state.running:
            self._applied.pop(id, None)
            self._services.pop(id, None)
            self._without_route.discard(id)
            self._tasks.discard(id)
            self._stops.watch(id, None)
            self._note(id, None)
            return
        if SERVICE_ID in container.labels:
            self._tasks.add(id)
        if (of_service := await self._service_labels.of(container.labels)) is None:
            # A new one is closed meanwhile; one that runs stays as it is.
            reason = "no manager of its swarm could read its service's labels yet"
            self._note(id, f"container {container.title!r} waits: {reason}")
            return
        owner = LabelledContainer(container, self._stops.readiness(container), of_service)
        guests = [
            LabelledContainer(each, self._stops.readiness(each))
            for of, each in self._guests.values()
            if of == id
        ]
        if self._applied.get(id) == (owner, *guests) and id not in self._problems:
            return
        self._applied[id] = (owner, *guests)
        try:
            applied = await self._applying.apply(owner, guests)
        except BaseException:
            self._applied.pop(id, None)
            raise
        self._without_route.discard(id)
        if applied.lacks_route:
            self._without_route.add(id)
        self._services[id] = {service.id for each in applied.backends.values() for service, _ in each}
        for each in (container, *(guest.container for guest in guests if guest.container.id in self._guests)):
            self._stops.watch(each.id, each, applied.backends.get(each.id, ()))
        self._note(id, "; ".join(applied.problems) or None)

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
            self._stops.watch(id, None)
            self._inspect_later(before[0])
        return is_guest

    def _note(self, container: str, problem: str | None) -> None:
        """Show in the host's status what a container asks for and does not have; None: it has all."""
        if self._problems.get(container) == problem:
            return
        if problem is None:
            del self._problems[container]
        else:
            log.warning("container has a problem", reason=problem)
            self._problems[container] = problem
            self._has_problems.set()
        self._site.engine.components.set(_COMPONENT, "; ".join(self._problems.values()) or "ok")

    async def _open(self) -> None:
        """For ever: inspect containers with problems again, because no event reports a group made later."""
        retry = Retry()
        while True:
            await self._has_problems.wait()
            await retry.pause()
            for id in self._problems:
                self._inspect_later(id)
            if not self._problems:
                self._has_problems.clear()
                retry.succeeded()


def _has_labels_in_force(guest: Container) -> bool:
    """Whether a guest has labels of Plait's, and runs or is about to."""
    return (guest.state.running or guest.state.status == "created") and any(map(labels.is_ours, guest.labels))
