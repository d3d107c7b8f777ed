"""Names, groups, services and published ports of a container, from its name and labels.

Each function asks for a state, so repeating it changes nothing. A service has the ports that its containers
declare (`intent/services/merging.py`). It keeps its address until its network is removed: containers are
replaced, clients are not.

A service is settled after one of its containers is gone, whatever removed the container's port. Every host
that has the service in its view does so, because the container's host may be gone, too. A host does not read
the store if all remaining containers are ready and declare the same.
"""

import asyncio
import hashlib
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import suppress
from time import monotonic
from typing import TypeVar

import structlog
from msgspec.structs import replace

from plait.agent.frontend import Site
from plait.agent.part import Part
from plait.frontends.attachments import Attached, Attachments, AttachmentSpec
from plait.frontends.engines.domain_groups import groups_for
from plait.frontends.engines.labels import OF_FEATURES, ContainerSettings, feature_label
from plait.frontends.publishing import outside_of
from plait.intent import Intent, IntentError, NotFound, Taken
from plait.intent.closing import named_groups, open_groups
from plait.intent.errors import Stale
from plait.intent.external.publishing import PortNumber
from plait.intent.lookup.network_view import load
from plait.intent.lookup.physical_networks import load_external
from plait.intent.lookup.uses import uses_of
from plait.intent.policy.workloads import groups_by_workload
from plait.intent.ports.port_spec import MAX_ALIASES, PortSettings
from plait.intent.services.declarations import is_declared, publication_name
from plait.intent.services.service_spec import ServiceSpec
from plait.model.checks import Invalid
from plait.model.codec import decode
from plait.model.entities import Port
from plait.model.services import Backend, Declaration, DeclaredPublication, Readiness, Service
from plait.model.view.lens import Lens
from plait.model.view.records import Key
from plait.retry import Retry
from plait.store import keys
from plait.store.api import StoreError, StoreUnavailable

_LONGEST_NAME = 63

OUTAGE_PATIENCE_S = 15.0
"""As long as Docker waits for an unavailable plugin."""

R = TypeVar("R")
log = structlog.get_logger("plait.services")


async def attach(
    site: Site, attachments: Attachments, key: str, wanted: AttachmentSpec, settings: ContainerSettings
) -> Attached:
    """Plug a container in, filtered by the groups of `settings` from its first packet on, and serve.

    Raises as `Attachments.attach`; then nothing is left.
    """
    of_domains = await groups_for(site.intent(wanted.project), settings.domains)
    groups = tuple(dict.fromkeys((*wanted.port.groups, *settings.groups, *of_domains)))
    spec = replace(wanted.port, groups=groups, aliases=await _free_aliases(site, wanted, settings))
    intent = site.intent(wanted.project)
    if naming := await groups_naming(intent, settings.workload):
        spec = replace(spec, groups=tuple(dict.fromkeys((*groups, *naming))))
    if settings.workload is not None:
        labelled = sorted({(await intent.groups.get(each)).id for each in groups})
        spec = replace(spec, workload=settings.workload, labelled=tuple(labelled))
    attached = await attachments.attach(key, replace(wanted, port=spec))
    joined = dict[ContainerSettings, Service]()

    async def join(port: Port, asked: ContainerSettings) -> Service:
        if asked not in joined:
            joined[asked] = await service_for(intent, port, asked)
            await serve(site, port, joined[asked], asked)
        return joined[asked]

    try:
        await join_groups(intent, attached.port, settings.workload, known=naming)
        if settings.service is not None:
            await join(attached.port, settings)
        elif settings.published:
            await publish(site, attached.port, settings.published, None)
        for name, text in settings.of_features:
            await feature_label(name).apply(intent, text, settings, [attached.port], join)
    except BaseException:
        await attachments.detach(key)
        for service in joined.values():
            await intent.declarations.settle(service.id)
        raise
    return attached


async def _free_aliases(site: Site, wanted: AttachmentSpec, settings: ContainerSettings) -> tuple[str, ...]:
    """Return a container's names without those of services, which keep theirs."""
    if not wanted.port.aliases:
        return ()
    services = (await load(site.store, wanted.project, wanted.port.network)).services
    taken = {*services, (settings.service or "").lower()}
    return tuple(each for each in wanted.port.aliases if each.lower() not in taken)


async def groups_naming(intent: Intent, workload: str | None) -> Sequence[str]:
    """Return the ids of the groups that name a container. Raises StoreError."""
    return (
        () if workload is None else (await groups_by_workload(intent.store, intent.project)).get(workload, ())
    )


async def join_groups(intent: Intent, port: Port, workload: str | None, *, known: Collection[str]) -> None:
    """Add a port to the groups that have named its container since the `known` ones were read.

    Their writer may not have seen the workload yet. Raises IntentError, Invalid, StoreError.
    """
    for group in set(await groups_naming(intent, workload)).difference(known):
        await intent.members.add(group, [port.id])


async def filter_by(site: Site, port: Port, groups: Iterable[str]) -> Port:
    """Have these groups filter a port besides those that do, and open it if it was closed.

    Raises IntentError, Invalid, StoreError; then it is as it was.
    """
    intent = site.intent(port.project)
    wanted = {*await open_groups(intent, port), *[(await intent.groups.get(each)).id for each in groups]}
    if wanted == set(named_groups(port)):
        return port
    return await intent.ports.set(port.id, groups=tuple(sorted(wanted)))


async def call(
    site: Site, port: Port, names: Iterable[str], *, workload: str | None = None, labelled: Iterable[str] = ()
) -> None:
    """Let others find a port by those of `names` that are no service's, and groups by its `workload`.

    The first is the port's own name, if no other port of the project has it. Raises IntentError, Invalid,
    StoreError.
    """
    intent = site.intent(port.project)
    services = (await load(site.store, port.project, port.network)).services
    aliases = tuple(each for each in names if each.lower() not in services)[:MAX_ALIASES]
    settings = PortSettings(aliases=aliases, workload=workload, labelled=tuple(sorted(set(labelled))))
    if aliases and port.name != aliases[0]:
        with suppress(Taken, Invalid):
            # In one change, which the flows of everything that forwards to the port follow.
            await intent.ports.set(port.id, **settings | {"name": aliases[0]})
            return
    if any(getattr(port, field) != value for field, value in settings.items()):
        await intent.ports.set(port.id, **settings)


async def find_service(intent: Intent, port: Port, name: str) -> Service | None:
    """Return the service that a label means at this port: its network's, or one that routers join with it.

    Raises StoreError.
    """
    view = await load(intent.store, intent.project, port.network)
    own = await find(intent, view.services[name.lower()]) if name.lower() in view.services else None
    if own is not None and own.name in (name, shortened(f"{name}-{view.network.name}")):
        return own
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
    published = site.intent(port.project).published
    there = {
        PortNumber(each.number, each.target_port, each.protocol): each
        for each in (await uses_of(site.store, port.id)).publications
    }
    wanted = [PortNumber(each.number, each.inside, each.protocol) for each in numbers]
    await published.unpublish_all(
        [each.id for number, each in there.items() if is_declared(each) and number not in wanted]
    )
    for each in wanted:
        if each not in there:
            await published.publish(
                each,
                name=publication_name(port.id, each.protocol, each.number),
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
    return tuple(DeclaredPublication(outside, each.protocol, each.number, each.inside) for each in numbers)


async def wait_for_store(work: Callable[[], Awaitable[R]]) -> R:
    """Return the result of `work`; retry while the store is unavailable, because an engine asks only once.

    Raises StoreUnavailable if that takes too long, and all else that `work` raises at once.
    """
    until, retry = monotonic() + OUTAGE_PATIENCE_S, Retry(last_s=0.5)
    while True:
        try:
            return await work()
        except StoreUnavailable:
            if monotonic() > until:
                raise
            await retry.pause()


class ServiceReconciler(Part):
    """Settles the services whose containers are gone."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._declared: dict[str, Declaration] = {}
        """The declaration of each backend in the view, by its id."""
        self._due: set[str] = set()
        self._wake = asyncio.Event()
        site.engine.on_dirty(self._view_changed, endpoints=False)
        self._view_changed({Key("backend", each.id) for each in site.engine.view.all(Backend)})

    async def run(self) -> None:
        """Run until cancelled."""
        await self._site.engine.gate.opened()
        # Containers may have gone while this agent did not run.
        services = self._site.engine.view.all(Service)
        self._due |= {each.id for each in services if each.declared is not None}
        retry, faults = Retry(), self._site.engine.faults
        while True:
            while self._due:
                service = self._due.pop()
                try:
                    await self._settle(service)
                    retry.succeeded()
                    faults.clear(f"settling {service}")
                except (IntentError, StoreError) as error:
                    log.log(retry.level, "service can't be settled, trying again", reason=str(error))
                    if isinstance(error, IntentError) and not isinstance(error, Stale):
                        faults.set(f"settling {service}", f"a service does not follow its labels, {error}")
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
                    self._removed(key.id.partition("/")[0], self._declared.pop(key.id))
            elif backend.declared is not None:
                self._declared[key.id] = backend.declared

    def _removed(self, service: str, declared: Declaration) -> None:
        others = [each.declared for each in Lens(self._site.engine.view).backends(service) if each.declared]
        same = replace(declared, readiness=Readiness.READY, sequence=0, is_drained=False)
        if not others or any(replace(each, sequence=0) != same for each in others):
            self._due.add(service)
            self._wake.set()
