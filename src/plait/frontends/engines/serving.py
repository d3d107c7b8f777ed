"""The services and published ports that a container's labels declare.

Each function asks for a state, so repeating it changes nothing. A service has the ports that its containers
declare (`intent/services/merging.py`). It ends after its last container (`label_needs.py`).

A service is settled after one of its containers is gone, whatever removed the container's port. Every host
that has the service in its view does so, because the container's host may be gone, too. A host does not read
the store if all remaining containers are ready and declare the same.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress

from msgspec.structs import replace

from plait.agent.frontend import Site
from plait.frontends.engines.labels import OF_FEATURES, ContainerSettings, feature_label, shortened
from plait.frontends.engines.provisioning import beside_swarm
from plait.frontends.engines.work_queue import WorkQueue
from plait.frontends.publishing import egress_network, outside_name
from plait.intent import Intent, IntentError, NotFound, Taken
from plait.intent.commit import kept_addresses, spares
from plait.intent.errors import Stale
from plait.intent.external.publishing import PortNumber
from plait.intent.lookup.network_view import load
from plait.intent.lookup.physical_networks import find_host_uplink
from plait.intent.lookup.uses import uses_of
from plait.intent.services.declarations import is_declared
from plait.intent.services.merging import publication_name
from plait.intent.services.service_spec import ServiceSpec
from plait.model.checks import Invalid
from plait.model.entities import Port
from plait.model.health import fault_kinds
from plait.model.networks import addresses
from plait.model.routing.host_uplink import EVERY_ADDRESS
from plait.model.services import Backend, Declaration, DeclaredPublication, Readiness, Service
from plait.model.view.lens import Lens
from plait.model.view.records import Key
from plait.store import keys
from plait.store.api import Store
from plait.store.reads import read_objects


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


async def service_for_task(intent: Intent, port: Port, settings: ContainerSettings) -> Service:
    """As `service_for`. A new service gets the highest free address, because a swarm begins at the lowest."""
    if (service := await find_service(intent, port, settings.service or "")) is not None:
        return service
    subnet = await intent.subnets.get(port.addresses[0].subnet)
    if await kept_addresses.kept_for(intent.store, [subnet], (settings.service or "").lower()):
        return await service_for(intent, port, settings)
    claims = (await intent.store.snapshot(keys.address.prefix(subnet.id))).items
    pool, own, ended = addresses.space(subnet), beside_swarm(subnet.prefix), dict[str, int]()
    for number in range(pool.last, pool.first - 1, -1):
        claim = claims.get(keys.address(subnet.id, address := addresses.text(subnet, number)))
        if ended and number not in own:
            break
        if number in pool and claim is None:
            return await service_for(intent, port, replace(settings, addresses=(address,)))
        if number in pool and claim is not None and claim.value == spares.ENDED_OWNER:
            ended[address] = claim.revision
    return await service_for(
        intent, port, replace(settings, addresses=tuple(sorted(ended, key=ended.__getitem__)[:1]))
    )


def virtual_name(service: str, network: str) -> str:
    """Return the name in Plait of a swarm's service, which is one for each of its networks: NAME.NETWORK."""
    return shortened(f"{service}.{network}")


async def serve(
    intent: Intent,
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
    declaration = Declaration(ports=settings.ports, health=settings.health, readiness=readiness)
    try:
        outside = (external or await egress_network(intent, port.network)) if settings.published else ""
    except IntentError:
        await intent.declarations.declare(service.id, port.id, declaration)
        raise
    published = [
        DeclaredPublication(outside, at.protocol, at.number, at.inside, at.listen)
        for at in await _as_stored(intent, port, settings.published, external)
    ]
    await intent.declarations.declare(service.id, port.id, declaration.publishing(published))


async def publish(intent: Intent, port: Port, numbers: Sequence[PortNumber], external: str | None) -> None:
    """Publish these ports of this host for a container without a service, and no others of its labels.

    Raises IntentError, Invalid, StoreError.
    """
    published = intent.published
    there = {
        PortNumber(at.number, at.target_port, at.protocol, listen=at.listen): at
        for at in (await uses_of(published.store, port.id)).publications
    }
    wanted = await _as_stored(intent, port, numbers, external)
    # A label without an address is content with a port that `-p` has published at any.
    by_others = {PortNumber(at.number, at.target, at.protocol) for at in there if not is_declared(there[at])}
    await published.unpublish_all(
        [
            publication.id
            for number, publication in there.items()
            if is_declared(publication) and number not in wanted
        ]
    )
    for number in wanted:
        if number not in there and number not in by_others:
            await published.publish(
                number,
                name=publication_name(port.id, number.protocol, number.number),
                network=await outside_name(intent, port.network, external),
                port=port.id,
                host=port.host,
            )


async def _as_stored(
    intent: Intent, port: Port, numbers: Sequence[PortNumber], external: str | None
) -> list[PortNumber]:
    """Return the numbers as their published ports have them. Only the host uplink keeps `0.0.0.0` or `::`."""
    stored = []
    for at in numbers:
        listen = at.listen
        if len(listen) == 1 and listen[0] in EVERY_ADDRESS.values():
            uplink = await find_host_uplink(intent.store)
            if uplink is None or uplink.id != (external or await egress_network(intent, port.network)):
                listen = ()
        stored.append(PortNumber(at.number, at.inside, at.protocol, listen=listen))
    return stored


async def withdraw(intent: Intent, port: Port, kept: Collection[str]) -> None:
    """Remove a port from the services that labels put it behind, except from `kept` (ids).

    Raises StoreError.
    """
    for backend in (await uses_of(intent.store, port.id)).backends:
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


class ServiceReconciler:
    """Settles the services whose containers are gone."""

    def __init__(self, site: Site, queue: WorkQueue) -> None:
        self._site = site
        self._queue = queue
        self._declared: dict[str, Declaration] = {}
        """The declaration of each backend in the view, by its id."""
        site.engine.on_dirty(self._view_changed, endpoints=False)
        self._view_changed({Key("backend", backend.id) for backend in site.engine.view.all(Backend)})

    def settle_all(self) -> None:
        """Containers may have gone while this agent did not run."""
        for service in self._site.engine.view.all(Service):
            if service.declared is not None:
                self._queue.add(service.id, self._settle)

    async def _settle(self, id: str) -> bool:
        async def settle(store: Store) -> None:
            for service in await read_objects(store, Service, [keys.service(id)]):
                await Intent(store, project=service.project).declarations.settle(id)

        faults = self._site.engine.faults
        try:
            await self._site.store_backends((), settle)
        except Stale:
            return False
        except (IntentError, Invalid) as error:
            after = "a service does not follow its labels, "
            faults.set(f"settling {id}", fault_kinds.SERVICE_UNSETTLED.quoting(error, after=after))
            return False
        faults.clear(f"settling {id}")
        return True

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
            self._queue.add(service, self._settle)
