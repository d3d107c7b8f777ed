"""A container's place in the services of its labels, first in the replica and then in the store.

A service that the host knows gets its backend at once. A new service, its published ports and an HTTP route
need addresses and names that all hosts agree on, so they wait for the store.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from msgspec.structs import replace

from plait.agent.frontend import Site
from plait.frontends.engines import labels, serving
from plait.frontends.engines.containers import (
    REFUSED,
    BackendPlan,
    Container,
    ContainerEndpoint,
    ContainerPlan,
    Member,
    problem_of,
)
from plait.frontends.engines.labels import ContainerSettings
from plait.intent import Intent, IntentError, NotFound, Taken
from plait.intent.lookup.names import network_of_port
from plait.intent.services import backend_spec
from plait.model.checks import Invalid
from plait.model.entities import Port
from plait.model.messages import Message
from plait.model.services import Backend, Declaration, Readiness, Service
from plait.store import keys
from plait.store.api import Store
from plait.store.reads import read_objects


class Refusals(dict[str, IntentError | Invalid]):
    """Errors by their lines in the status."""

    @contextmanager
    def noted(self, member: Member) -> Iterator[None]:
        try:
            yield
        except (IntentError, Invalid) as error:
            self[problem_of(member, Message.quoting(error, after=f"{REFUSED}: "))] = error


def port_of(site: Site, endpoint: ContainerEndpoint) -> Port:
    """Raises NotFound."""
    if (port := site.own.records.port(endpoint.port)) is None:
        raise NotFound(f"port {endpoint.port} is gone", "start the container again")
    return port


def declared_backends(site: Site, plan: ContainerPlan) -> dict[str, Backend]:
    """Return the backends that labels have given a container's ports, by their keys."""
    records = site.own.records
    by_key = {
        (key := keys.backend(service, port.endpoint.port)): records.find(Backend, key)
        for port in plan.ports
        for service in records.values(keys.used.prefix(port.endpoint.port, Service.kind))
    }
    return {key: backend for key, backend in by_key.items() if backend and backend.declared}


async def held_by_replicas(store: Store, refusals: Refusals, container: Container) -> Refusals:
    """Return the refusals of names that only the container's own service holds, as in a rolling update."""
    held = Refusals()
    for line, error in refusals.items():
        if isinstance(error, Taken) and error.ports:
            records = [keys.port(network_of_port(id) or "", id) for id in error.ports]
            if all(port.workload == container.workload for port in await read_objects(store, Port, records)):
                held[line] = error
    return held


async def join_known_services(site: Site, owner: Member, plan: ContainerPlan) -> list[str]:
    """Give the replica a container's backends, and return the names of the services that it lacks."""
    before = declared_backends(site, plan)
    wanted = await _virtual_backends(site, owner, plan)
    unknown = []
    for asked in plan.backends:
        for settings, endpoints in _services_to_join(asked):
            readiness = asked.member.backend_readiness
            declared = Declaration(ports=settings.ports, health=settings.health, readiness=readiness)
            backend = await _backend_in(site, settings.service or "", endpoints)
            if backend is None:
                unknown.append(settings.service or "")
            elif all(other.service != backend.service for other in wanted.values()):
                wanted[keys.backend(backend.service, backend.key)] = replace(backend, declared=declared)
    differing = {
        key: backend
        for key, backend in wanted.items()
        if _comparable(before.get(key)) != _comparable(backend)
    }
    site.own.records.change({**dict.fromkeys(before.keys() - wanted.keys()), **differing})
    return unknown


async def _virtual_backends(site: Site, task: Member, plan: ContainerPlan) -> dict[str, Backend]:
    """Return a task's backends at the virtual addresses of its swarm's service, by their keys."""
    if task.swarm_service is None or any(port.is_closed for port in plan.ports):
        return {}
    declared = Declaration(ports=task.swarm_service.ports, readiness=task.readiness or Readiness.UNREADY)
    by_key = {}
    for endpoint in (port.endpoint for port in plan.ports):
        with suppress(IntentError, Invalid):
            service = await _virtual_service(site.own.intent(endpoint.project), task.swarm_service, endpoint)
            if service is not None:
                backend = backend_spec.at_port(service, port_of(site, endpoint), 0)
                by_key[keys.backend(service.id, backend.key)] = replace(backend, declared=declared)
    return by_key


async def _virtual_service(
    intent: Intent, of_swarm: ContainerSettings, endpoint: ContainerEndpoint
) -> Service | None:
    """Return the service that a manager has created for a swarm's service, if any. Raises NotFound."""
    network = await intent.networks.get(endpoint.network)
    return await serving.find(intent, serving.virtual_name(of_swarm.service or "", network.name))


def _comparable(backend: Backend | None) -> object:
    declared = None if backend is None else backend.declared
    return declared and (declared.ports, declared.health, declared.readiness)


def _services_to_join(
    asked: BackendPlan,
) -> Iterator[tuple[ContainerSettings, tuple[ContainerEndpoint, ...]]]:
    """Yield each service to join, with the endpoints one of which joins it."""
    if asked.settings.service is not None:
        yield from ((asked.settings, (endpoint,)) for endpoint in asked.endpoints)
    yield from ((settings, asked.endpoints) for settings in labels.services_of_features(asked.settings))


async def _backend_in(site: Site, name: str, endpoints: tuple[ContainerEndpoint, ...]) -> Backend | None:
    """Return a backend of the service of that name, in the service's own network if possible."""
    backends: list[Backend] = []
    for endpoint in endpoints if name else ():
        with suppress(IntentError, Invalid):
            port = port_of(site, endpoint)
            if (service := await serving.find_service(site.own.intent(port.project), port, name)) is not None:
                backends.append(backend_spec.at_port(service, port, 0))
                if service.network == port.network:
                    return backends[-1]
    return next(iter(backends), None)


class StoredBackends:
    """One attempt to give the store a container's backends, with their services and features."""

    def __init__(self, site: Site, store: Store) -> None:
        self.refusals = Refusals()
        self.joined: dict[tuple[str, str], str] = {}
        """The id of the port by the ids of a member and of its service."""
        self._site = site
        self._store = store

    async def write(self, owner: Member, plan: ContainerPlan) -> Refusals:
        """Raises StoreError."""
        for asked in plan.backends:
            for endpoint in asked.endpoints if asked.settings.service is not None else ():
                published = asked.settings.published if endpoint == asked.endpoints[0] else ()
                with self.refusals.noted(asked.member):
                    await self._join_service(
                        asked.member, endpoint, replace(asked.settings, published=published)
                    )
            with self.refusals.noted(asked.member):
                await self._apply_features(asked)
        for endpoint in (port.endpoint for port in plan.ports):
            if not any(port.is_closed for port in plan.ports):
                with self.refusals.noted(owner):
                    await self._join_virtual(owner, endpoint)
            with self.refusals.noted(owner):
                port = port_of(self._site, endpoint)
                await serving.withdraw(self._intent(port.project), port, self._services_at(endpoint))
        return self.refusals

    def _intent(self, project: str) -> Intent:
        return Intent(self._store, project=project)

    def _services_at(self, endpoint: ContainerEndpoint) -> set[str]:
        return {service for (_, service), port in self.joined.items() if port == endpoint.port}

    async def _apply_features(self, asked: BackendPlan) -> None:
        """Apply the labels of features, in the project of the first endpoint."""
        project = asked.endpoints[0].project
        by_port = {
            port_of(self._site, endpoint): endpoint
            for endpoint in asked.endpoints
            if endpoint.project == project
        }

        async def join(port: Port, settings: ContainerSettings) -> Service:
            return await self._join_service(asked.member, by_port[port], settings)

        for name, text in asked.settings.of_features:
            await labels.feature_label(name).apply(
                self._intent(project), text, asked.settings, [*by_port], join
            )

    async def _join_service(
        self, member: Member, endpoint: ContainerEndpoint, settings: ContainerSettings
    ) -> Service:
        port = port_of(self._site, endpoint)
        if member.swarm_service is not None:
            service = await serving.service_for_task(self._intent(port.project), port, settings)
        else:
            service = await serving.service_for(self._intent(port.project), port, settings)
        await self._add_backend(member, endpoint, service, settings)
        return service

    async def _join_virtual(self, task: Member, endpoint: ContainerEndpoint) -> None:
        if task.swarm_service is not None:
            service = await _virtual_service(self._intent(endpoint.project), task.swarm_service, endpoint)
            if service is not None:
                await self._add_backend(task, endpoint, service, task.swarm_service)

    async def _add_backend(
        self, member: Member, endpoint: ContainerEndpoint, service: Service, settings: ContainerSettings
    ) -> None:
        if (member.id, service.id) in self.joined:
            return  # It has joined already, or routers join two of its networks.
        if service.id in self._services_at(endpoint):
            raise Invalid(f"another container at its address is a backend of service {service.name!r}")
        self.joined[member.id, service.id] = endpoint.port
        port, readiness = port_of(self._site, endpoint), member.backend_readiness
        await serving.serve(
            self._intent(port.project),
            port,
            service,
            settings,
            external=endpoint.external,
            readiness=readiness,
        )
