"""The services and published ports that a container's labels declare.

Each function asks for a state, so repeating it changes nothing. A service has the ports that its containers
declare (`intent/services/merging.py`). It keeps its address until its network is removed: containers are
replaced, clients are not.

A service is settled after one of its containers is gone, whatever removed the container's port. Every host
that has the service in its view does so, because the container's host may be gone, too. A host does not read
the store if all remaining containers are ready and declare the same.
"""

import asyncio
import hashlib
from collections.abc import Collection, Sequence
from contextlib import suppress

import structlog
from msgspec.structs import replace

from plait.agent.frontend import Site
from plait.agent.part import Part
from plait.frontends.engines.labels import OF_FEATURES, ContainerSettings, feature_label
from plait.frontends.publishing import outside_of
from plait.intent import Intent, IntentError, NotFound, Taken
from plait.intent.errors import Stale
from plait.intent.external.publishing import PortNumber
from plait.intent.lookup.network_view import load
from plait.intent.lookup.physical_networks import load_external
from plait.intent.lookup.uses import uses_of
from plait.intent.services.declarations import is_declared, publication_name
from plait.intent.services.service_spec import ServiceSpec
from plait.model import fault_kinds
from plait.model.checks import Invalid
from plait.model.codec import decode
from plait.model.entities import Port
from plait.model.services import Backend, Declaration, DeclaredPublication, Readiness, Service
from plait.model.view.lens import Lens
from plait.model.view.records import Key
from plait.retry import Retry
from plait.store import keys
from plait.store.api import StoreError

_LONGEST_NAME = 63

log = structlog.get_logger("plait.services")


async def find_service(intent: Intent, port: Port, name: str) -> Service | None:
    """Return the service that a label means at this port: its network's, or one that routers join with it.

    Raises StoreError.
    """
    view = await load(intent.store, intent.project, port.network)
    in_network = await find(intent, view.services[name.lower()]) if name.lower() in view.services else None
    if in_network is not None and in_network.name in (name, shortened(f"{name}-{view.network.name}")):
        return in_network
    other = await find(intent, name)
    return other if other is not None and await intent.backends.reaches(other, port) else None


async def service_for(intent: Intent, port: Port, settings: ContainerSettings) -> Service:
    """Return the service of a container's labels; create it in the port's network if there is none.

    If another network has a service of that name, the new one is called NAME-NETWORK and has the alias NAME.
    Raises IntentError, Invalid, StoreError.
    """
    name = settings.service
    assert name is not None
    spec = ServiceSpec(
        name=name,
        network=port.network,
        ports=settings.ports,
        addresses=settings.addresses,
        health=settings.health,
        is_declared=True,
        is_auxiliary=settings.is_auxiliary,
    )
    if (service := await find_service(intent, port, name)) is not None:
        return service
    with suppress(Taken):
        return await intent.services.create(spec)
    # A container on another host may have been faster.
    if (service := await find_service(intent, port, name)) is not None:
        return service
    network = await intent.networks.get(port.network)
    try:
        return await intent.services.create(
            replace(spec, name=shortened(f"{name}-{network.name}"), aliases=(name,))
        )
    except Taken:
        if (service := await find_service(intent, port, name)) is None:
            raise
        return service


async def serve(
    site: Site,
    port: Port,
    service: Service,
    settings: ContainerSettings,
    *,
    external: str | None = None,
    readiness: Readiness = Readiness.READY,
) -> None:
    """Make a port a backend that declares `settings`. They publish on `external` (see `outside_of`).

    Raises IntentError, Invalid for a part that is not in force, StoreError.
    """
    declarations = site.intent(port.project).declarations
    declaration = Declaration(ports=settings.ports, health=settings.health, readiness=readiness)
    try:
        published = await _declared_publications(site, port, settings.published, external)
    except IntentError:
        await declarations.declare(service.id, port.id, declaration)
        raise
    await declarations.declare(service.id, port.id, replace(declaration, published=published))


async def publish(site: Site, port: Port, numbers: Sequence[PortNumber], external: str | None) -> None:
    """Publish these ports of this host for a container without a service, and no others of its labels.

    Raises IntentError, Invalid, StoreError.
    """
    published = site.own.intent(port.project).published
    there = {
        PortNumber(publication.number, publication.target_port, publication.protocol): publication
        for publication in (await uses_of(published.store, port.id)).publications
    }
    wanted = [PortNumber(mapping.number, mapping.inside, mapping.protocol) for mapping in numbers]
    await published.unpublish_all(
        [
            publication.id
            for number, publication in there.items()
            if is_declared(publication) and number not in wanted
        ]
    )
    for number in wanted:
        if number not in there:
            await published.publish(
                number,
                name=publication_name(port.id, number.protocol, number.number),
                network=await outside_of(site, port.project, port.network, external),
                port=port.id,
                host=site.config.host,
            )


async def withdraw(site: Site, port: Port, kept: Collection[str]) -> None:
    """Remove a port from the services that labels put it behind, except from `kept` (ids).

    Raises StoreError.
    """
    intent = site.intent(port.project)
    for backend in (await uses_of(site.store, port.id)).backends:
        if backend.declared is not None and backend.service not in kept:
            for name in OF_FEATURES:
                await feature_label(name).withdraw(intent, port, kept)
            with suppress(NotFound):
                await intent.backends.remove(backend.service, port.id)
            await intent.declarations.settle(backend.service)


async def find(intent: Intent, ref: str) -> Service | None:
    """None: the project has no service of that name or id. Raises StoreError."""
    try:
        return await intent.services.get(ref)
    except NotFound:
        return None


def shortened(name: str) -> str:
    """Return a name that is short enough for a service: one that is too long ends in a digest."""
    if len(name) <= _LONGEST_NAME:
        return name
    digest = hashlib.blake2b(name.encode(), digest_size=4).hexdigest()
    return name[: _LONGEST_NAME - len(digest)] + digest


async def _declared_publications(
    site: Site, port: Port, numbers: Sequence[PortNumber], external: str | None
) -> tuple[DeclaredPublication, ...]:
    """Raises IntentError if no router gives the port's network egress."""
    if not numbers:
        return ()
    called = await outside_of(site, port.project, port.network, external)
    outside = (await load_external(site.store, port.project, called)).network.id
    return tuple(
        DeclaredPublication(outside, mapping.protocol, mapping.number, mapping.inside) for mapping in numbers
    )


class ServiceReconciler(Part):
    """Settles the services whose containers are gone."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._declared: dict[str, Declaration] = {}
        """The declaration of each backend in the view, by its id."""
        self._due: set[str] = set()
        self._wake = asyncio.Event()
        site.engine.on_dirty(self._view_changed, endpoints=False)
        self._view_changed({Key("backend", backend.id) for backend in site.engine.view.all(Backend)})

    async def run(self) -> None:
        """Run until cancelled."""
        await self._site.engine.gate.opened()
        # Containers may have gone while this agent did not run.
        services = self._site.engine.view.all(Service)
        self._due |= {service.id for service in services if service.declared is not None}
        retry, faults = Retry(), self._site.engine.faults
        while True:
            while self._due:
                service = self._due.pop()
                try:
                    await self._settle(service)
                    retry.succeeded()
                    faults.clear(f"settling {service}")
                except (IntentError, Invalid, StoreError) as error:
                    log.log(retry.level, "service can't be settled, trying again", reason=str(error))
                    if not isinstance(error, StoreError | Stale):
                        fault = fault_kinds.SERVICE_UNSETTLED.quoting(
                            error, after="a service does not follow its labels, "
                        )
                        faults.set(f"settling {service}", fault)
                    self._due.add(service)
                    await retry.pause()
            self._wake.clear()
            await self._wake.wait()

    async def _settle(self, id: str) -> None:
        for item in (await self._site.store.get([keys.service(id)])).items.values():
            await self._site.intent(decode(Service, item.value).project).declarations.settle(id)

    def _view_changed(self, dirty: set[Key]) -> None:
        view = self._site.engine.view
        for key in dirty:
            if key.kind != "backend":
                continue
            if (backend := view.get(Backend, key.id)) is None:
                if key.id in self._declared:
                    self._on_backend_removed(key.id.partition("/")[0], self._declared.pop(key.id))
            elif backend.declared is not None:
                self._declared[key.id] = backend.declared

    def _on_backend_removed(self, service: str, declared: Declaration) -> None:
        others = [
            backend.declared for backend in Lens(self._site.engine.view).backends(service) if backend.declared
        ]
        same = replace(declared, readiness=Readiness.READY, sequence=0, is_drained=False)
        if not others or any(replace(other, sequence=0) != same for other in others):
            self._due.add(service)
            self._wake.set()
