"""Applying the names and labels of one container to its ports.

Rule 1: a label that is refused does not hinder the others, and every refusal is returned for the status.
Rule 2: a container is closed while its filter can't be built, because it would be open without one.
Rule 3: the labels of a guest, which runs in the container's network namespace, apply to the same ports.
"""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field

import msgspec
from msgspec.structs import replace

from plait.agent.frontend import Site
from plait.frontends.docker import swarm
from plait.frontends.docker.dns_servers import DnsServers
from plait.frontends.docker.endpoints import DockerEndpoints
from plait.frontends.docker.engine import Container, DockerEngine, DockerEvent, EndpointSettings
from plait.frontends.docker.networks import DockerNetworks
from plait.frontends.engines import labels, serving
from plait.frontends.engines.domain_groups import groups_for
from plait.frontends.engines.labels import ContainerSettings
from plait.frontends.publishing import is_routed_out
from plait.intent import IntentError, NotFound
from plait.intent.closing import close
from plait.intent.external.publishing import PortNumber
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.docker import NO_DEFAULT_ROUTE, DockerNetwork
from plait.model.entities import Port
from plait.model.services import Readiness, Service
from plait.retry import Retry
from plait.store.api import StoreError

_ADDRESS_REQUESTS = 7
"""Docker knows a virtual address a moment after a task's start, and sends no event."""

Backends = Sequence[tuple[Service, str]]
"""Services, each with the id of a port that is its backend."""


class LabelledContainer(msgspec.Struct, frozen=True):
    """A container with its readiness, and the labels of its swarm's service.

    The groups of both filter it; of other labels its own count first.
    """

    container: Container
    readiness: Readiness
    of_service: Mapping[str, str] = {}


@dataclass(slots=True)
class AppliedLabels:
    """The problems of a container and its guests. `backends`: (service, port id) by container id."""

    problems: list[str] = field(default_factory=list)
    backends: dict[str, list[tuple[Service, str]]] = field(default_factory=dict)
    lacks_route: bool = False

    @contextmanager
    def refusal_noted(self, container: Container) -> Iterator[None]:
        try:
            yield
        except (IntentError, Invalid) as error:
            self.note(container, f"can't have what it asks for: {error}")

    def note(self, container: Container, problem: str) -> None:
        if (whole := f"container {container.title!r} {problem}") not in self.problems:
            self.problems.append(whole)

    def services_at(self, port: Port) -> set[str]:
        """Return the ids of the services that the port is a backend of."""
        return {service.id for each in self.backends.values() for service, at in each if at == port.id}


class _Endpoint(msgspec.Struct, frozen=True):
    """A container's place in one network."""

    joined: EndpointSettings
    docker: DockerNetwork
    port: Port
    naming: Sequence[str]
    """The ids of the groups that name the container."""


@dataclass(frozen=True, slots=True)
class LabelReconciler:
    """Writes a container's names, security groups, services and published ports to the store."""

    site: Site
    engine: DockerEngine
    networks: DockerNetworks
    endpoints: DockerEndpoints
    dns_servers: DnsServers

    async def apply(self, owner: LabelledContainer, guests: Sequence[LabelledContainer]) -> AppliedLabels:
        """Apply the names and labels of a container and its guests.

        Raises StoreError, and what `DockerEngine` raises.
        """
        container, applied = owner.container, AppliedLabels()
        workload = labels.workload_of(container.labels, container.title)
        ours = [
            (each, docker)
            for each in container.joined
            if (docker := await self.networks.find(each.network_id))
        ]
        places = [
            _Endpoint(
                joined, docker, port, await serving.groups_naming(self.site.intent(port.project), workload)
            )
            for joined, docker in ours
            if (port := await self.endpoints.port(joined.endpoint_id)) is not None
        ]
        if container.state.running and not ours:
            await self._note_absence(owner, guests, applied)
        if not places:
            return applied
        self._note_ignored_labels((owner, *guests), places, applied)
        labelled = {place.port.id: await self._filter(place, (owner, *guests), applied) for place in places}
        is_open = None not in labelled.values()
        with suppress(NotFound):
            await self.dns_servers.follow(container.title, container.dns, [each.port for each in places])
        routed = [
            each
            for each in places
            if await is_routed_out(self.site, each.docker.project, each.docker.network, each.docker.external)
        ]
        if len(places) == len(container.joined):
            self._note_routes(container, places, routed, applied)
        home = (routed or places)[0]
        running = [each for each in (owner, *guests) if each.container.state.running and is_open]
        await self._serve(container, running, [home, *(each for each in places if each is not home)], applied)
        for place in places:
            if is_open:
                with applied.refusal_noted(container):
                    await self._answer(owner, place, applied)
            await serving.withdraw(self.site, place.port, applied.services_at(place.port))
            # After its service, which may have a name that the container has, too.
            with applied.refusal_noted(container):
                port, names = place.port, _names(container, place.joined)
                asked = self.endpoints.groups_of(place.joined.endpoint_id)
                groups = (*port.labelled, *place.docker.groups, *asked, *(labelled[port.id] or ()))
                await serving.call(self.site, port, names, workload=workload, labelled=groups)
                await serving.join_groups(self.site.intent(port.project), port, workload, known=place.naming)
        return applied

    async def _note_absence(
        self, owner: LabelledContainer, guests: Sequence[LabelledContainer], applied: AppliedLabels
    ) -> None:
        """Note the problems of a running container that is in no network of Plait's."""
        container = owner.container
        if container.lost_network is not None:
            network = self.networks.names.get(container.lost_network, container.lost_network)
            if await self.networks.find(network) is not None:
                connect = f"docker network connect {container.lost_network} {container.title}"
                applied.note(container, f"has lost its network: '{connect}' adds it again")
        if not container.joined or container.host_config.network_mode == "none":
            return
        for each in (owner, *guests):
            if found := [name for name in (*each.container.labels, *each.of_service) if name in labels.ALL]:
                applied.note(
                    each.container, f"is in no network of Plait's, so label {found[0]} has no effect"
                )

    def _note_ignored_labels(
        self, sharing: Sequence[LabelledContainer], places: Sequence[_Endpoint], applied: AppliedLabels
    ) -> None:
        for each in sharing:
            for problem in labels.without_effect({**each.of_service, **each.container.labels}):
                applied.note(each.container, f"can't have what it asks for: {problem}")
        for place in places:
            if (label := self.networks.ignored_labels.get(place.docker.id)) is not None:
                applied.note(
                    sharing[0].container,
                    f"is in a network whose label {label!r} has no effect: "
                    f"create the network with '--opt {label}=...' instead",
                )

    def _note_routes(
        self,
        container: Container,
        places: Sequence[_Endpoint],
        routed: Sequence[_Endpoint],
        applied: AppliedLabels,
    ) -> None:
        """Note what the plugin could not know or refuse at the start of a container in Plait's networks."""
        if container.publishes and not routed:
            applied.note(container, "has no published port: none of its networks has egress")
        # If the plugin could not tell which container was starting, it has left the default route to another
        # network. That matters once this network has egress.
        applied.lacks_route = not any(each.joined.gateway or each.joined.gateway_v6 for each in places)
        if applied.lacks_route and routed:
            applied.note(container, f"{NO_DEFAULT_ROUTE}: restart it")

    async def _filter(
        self, place: _Endpoint, sharing: Sequence[LabelledContainer], applied: AppliedLabels
    ) -> list[str] | None:
        """Filter a port by its container's groups, and return those of labels; None if it is closed."""
        intent = self.site.intent(place.port.project)
        groups: list[str] = []
        asking = sharing[0]
        try:
            if (label := self.networks.mislabelled.get(place.docker.id)) is not None:
                raise Invalid(
                    f"Docker keeps label {label!r} of its network to itself: create the network with "
                    f"'--opt plait.groups=...' instead"
                )
            for asking in sharing:
                named = (*labels.read_groups(asking.container.labels), *labels.read_groups(asking.of_service))
                groups += [(await intent.groups.get(each)).id for each in named]
                domains = labels.read_domains(asking.container.labels, asking.of_service)
                groups += await groups_for(intent, domains)
            await serving.filter_by(self.site, place.port, (*groups, *place.naming))
        except (IntentError, Invalid) as error:
            with suppress(NotFound):
                await close(intent, place.port, restored=(*groups, *place.naming))
            applied.note(asking.container, f"is closed: {error}")
            return None
        return groups

    async def _serve(
        self,
        owner: Container,
        running: Sequence[LabelledContainer],
        places: Sequence[_Endpoint],
        applied: AppliedLabels,
    ) -> None:
        """Make the container a backend in each of its networks. The first of `places` publishes its ports."""
        numbers: list[PortNumber] = []
        for each in running:
            with applied.refusal_noted(each.container):
                settings = labels.read({**each.of_service, **each.container.labels})
                if settings.service is None:
                    numbers += settings.published
                for place in places if settings.service is not None else ():
                    with applied.refusal_noted(each.container):
                        here = settings if place is places[0] else replace(settings, published=())
                        await self._serve_at(place, each, here, applied)
                await self._serve_features(places, each, settings, applied)
        for place in reversed(places):
            with applied.refusal_noted(owner):
                wanted = numbers if place is places[0] else ()
                await serving.publish(self.site, place.port, wanted, place.docker.external)

    async def _serve_features(
        self,
        places: Sequence[_Endpoint],
        asking: LabelledContainer,
        settings: ContainerSettings,
        applied: AppliedLabels,
    ) -> None:
        """Apply the labels of features, in the project of the first of `places`."""
        project = places[0].port.project
        own = {each.port: each for each in places if each.port.project == project}

        async def join(port: Port, asked: ContainerSettings) -> Service:
            return await self._serve_at(own[port], asking, asked, applied)

        settings = replace(settings, exposed=asking.container.exposed_tcp_ports)
        for name, text in settings.of_features:
            await labels.feature_label(name).apply(self.site.intent(project), text, settings, [*own], join)

    async def _serve_at(
        self, place: _Endpoint, asking: LabelledContainer, settings: ContainerSettings, applied: AppliedLabels
    ) -> Service:
        if swarm.SERVICE in asking.container.labels:
            service = await swarm.service_for(self.site, place.docker, place.port, settings)
        else:
            service = await serving.service_for(self.site.intent(place.port.project), place.port, settings)
        backends = applied.backends.setdefault(asking.container.id, [])
        if any(service.id == each.id for each, _ in backends):
            return service  # It has joined already, or routers join two of its networks.
        if service.id in applied.services_at(place.port):
            raise Invalid(f"another container at its address is a backend of service {service.name!r}")
        backends.append((service, place.port.id))
        await serving.serve(
            self.site,
            place.port,
            service,
            settings,
            external=place.docker.external,
            readiness=asking.readiness,
        )
        return service

    async def _answer(self, task: LabelledContainer, place: _Endpoint, applied: AppliedLabels) -> None:
        """Make a swarm's task a backend at the virtual address of its service."""
        container = task.container
        if (name := container.labels.get(swarm.SERVICE)) is None:
            return
        settings = swarm.settings_of(container)
        service = await swarm.find(self.site, place.port, name)
        may_create = service is None and task.readiness is Readiness.READY
        if may_create and (address := await self._virtual_address(place.joined, name)):
            service = await swarm.create(self.site, place.docker, container, address)
        if service is not None and settings.ports:
            await swarm.note_service(self.site, place.docker, service)
            applied.backends.setdefault(container.id, []).append((service, place.port.id))
            await serving.serve(self.site, place.port, service, settings, readiness=task.readiness)

    async def _virtual_address(self, joined: EndpointSettings, service: str) -> str | None:
        """Return the address of a swarm's service; Docker knows it once a task is healthy."""
        retry = Retry(max, first_s=0.05, last_s=3.2)
        for _ in range(_ADDRESS_REQUESTS):
            address = await self.engine.virtual_address(joined.network_id, service)
            if address is not None:
                return address
            await retry.pause()
        return None


def _names(container: Container, joined: EndpointSettings) -> list[str]:
    """Return the container's names in a network, without those that are no DNS names."""
    names = []
    for each in dict.fromkeys((container.title, *(joined.aliases or ()), *(joined.dns_names or ()))):
        with suppress(Invalid):
            names.append(checks.domain(each))
    return names


class BackendDrainer:
    """Drains a container's backends when it receives its stop signal.

    An inspection does not show a stop that is under way: only the event `kill` does, after the signal was
    sent. So the event drains the backends by a task of its own, without an inspection.
    """

    def __init__(self, site: Site) -> None:
        self._site = site
        self._signals: dict[str, set[int]] = {}
        """The signals that each container has received since its start."""
        self._watched: dict[str, tuple[frozenset[int], Backends]] = {}
        self._to_drain = asyncio.Queue[tuple[Service, str]]()

    def watch(self, id: str, container: Container | None, backends: Backends = ()) -> None:
        """Set the backends to drain when a container stops; None: it does not run."""
        if container is None or not backends:
            self._watched.pop(id, None)
        else:
            self._watched[id] = container.stop_signals, backends

    def hear(self, id: str, event: DockerEvent) -> None:
        """Take note of a container's event."""
        if event.action in ("start", "die", "destroy"):
            self._signals.pop(id, None)
        elif event.signal is not None:
            self._signals.setdefault(id, set()).add(event.signal)
            stop_signals, backends = self._watched.get(id, (frozenset(), ()))
            for each in backends if event.signal in stop_signals else ():
                self._to_drain.put_nowait(each)

    def forget(self) -> None:
        """Forget all signals after events were missed: their containers may have started again."""
        self._signals.clear()

    def readiness(self, container: Container) -> Readiness:
        if not container.state.is_healthy:
            return Readiness.UNREADY
        is_stopping = not container.stop_signals.isdisjoint(self._signals.get(container.id, ()))
        return Readiness.STOPPING if is_stopping else Readiness.READY

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            service, port = await self._to_drain.get()
            # The inspection that follows the same event tries again.
            with suppress(IntentError, StoreError):
                await self._site.intent(service.project).declarations.stop(service.id, port)
