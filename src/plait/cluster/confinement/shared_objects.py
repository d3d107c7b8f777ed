"""The checks of load balancers, their backends and published ports. Each raises NotGranted.

Rule 1: a host chooses only the declarations of its own backends.
Rule 2: any other change must follow from the stored declarations (`intent/services/merging.py`). Every host
would write the same, so that needs no grant.
Rule 3: beside the backends of unconfined hosts, a confined host declares only what one of them declares.
"""

from msgspec.structs import replace

from plait.cluster.confinement.commit import Commit
from plait.cluster.confinement.rights import decoded
from plait.intent.services import merging, service_spec
from plait.intent.services.declarations import is_declared
from plait.model.cluster.grants import is_among, published_entries
from plait.model.compose.applications import Application
from plait.model.compose.service_data import ServiceData
from plait.model.entities import Network, Port
from plait.model.routing.external import Publication
from plait.model.services import Backend, BackendHealth, Declaration, DeclaredPublication, Service
from plait.store import keys, relations

MAX_SERVICES = 256
"""The load balancers that a host's patterns may match in a project."""
_OF_PORT = {"project", "host", "port", "port_network", "inside", "listen", "host_number", "is_bound"}


async def check_service(commit: Commit, before: Service | None, after: Service | None) -> None:
    if before is None:
        assert after is not None
        return await _check_new_service(commit, after)
    action, backends = f"change service {before.name!r}", await _backends(commit, before.id)
    uses = await commit.after.below(keys.used.prefix(before.id))
    if after is None:  # Only the unused service of a site may be deleted.
        return commit.require(before.is_auxiliary and not backends and not uses, action)
    ids = (use.partition("/")[2] for use in uses if use.startswith(f"{relations.PUBLICATION}/"))
    published = decoded(Publication, [await commit.after.peek(keys.publication(id)) for id in ids])
    settled = merging.updated(
        before, merging.merged(backends), {(p.protocol, p.target_port) for p in published}
    )
    commit.require(replace(after, is_retired=before.is_retired) in (before, settled), action)
    service_spec.check(after)
    if after.is_retired != before.is_retired:
        is_granted = before.id in commit.rights.in_network(before.network).services
        commit.require(not after.is_retired if backends else is_granted, action)
    return None


async def _check_new_service(commit: Commit, service: Service) -> None:
    grant = await commit.grant_in(service.network, service.project)
    commit.sets_only(
        {"project", "addresses", "ports", "health", "aliases", "declared", "is_auxiliary"}, None, service
    )
    # If another network has a service of its name, it is NAME-NETWORK with the alias NAME.
    is_namesake = service.name in (
        f"{alias}-{network}" for alias in service.aliases for network in grant.networks
    )
    for name in service.aliases if is_namesake else (service.name, *service.aliases):
        if not is_among(name, grant.services):
            raise await commit.lacking(service.network, "service", name)
    is_of_labels = service.declared == Declaration(ports=service.ports, health=service.health)
    commit.require(is_of_labels and len(service.addresses) <= 2, "create a service without labels")
    commit.require(not await commit.before.below(keys.used.prefix(service.id)), f"use the id {service.id}")
    count = len(commit.rights.in_network(service.network).services)
    commit.require(count < MAX_SERVICES, f"have more than {MAX_SERVICES} services")
    service_spec.check(service)
    await commit.may_claim(service.network, service.addresses)


async def check_backend(commit: Commit, before: Backend | None, after: Backend | None) -> None:
    backend = before or after
    assert backend is not None
    is_own = await commit.owns(backend.port)
    if after is None:
        return commit.require(is_own, "remove another host's backend")
    if (service := await commit.after.find(Service, keys.service(after.service))) is None:
        raise commit.refusal("add a backend to an unknown service")
    action = f"change this backend of service {service.name!r}"
    others = [other for other in await _backends(commit, service.id) if other.key != after.key]
    if not is_own:
        return commit.require(before and after == merging.drained(service, [before, *others])[0], action)
    port = await commit.own_port(after.port)
    commit.sets_only(
        {"ips", "is_draining", "declared", *(() if before else ("port", "network"))}, before, after
    )
    commit.require((after.network, after.ips) == (port.network, port.ips), action)
    if before is None:
        commit.require(len(after.slots) == 1 and all(after.slots[0] not in o.slots for o in others), action)
    elif before.is_draining and not (before.declared and before.declared.is_drained):
        is_drained = after.is_draining and not (after.declared and after.declared.is_drained)
        commit.require(is_drained, "undo an operator's drain")
    newest = 1 + max((other.declared.sequence for other in others if other.declared), default=0)
    highest = before.declared.sequence if before and before.declared else newest
    commit.require(not after.declared or after.declared.sequence <= highest, action)
    if before is None or _terms(after) != _terms(before):
        await _check_declaration(commit, service, after, others)
    return None


async def _check_declaration(
    commit: Commit, service: Service, backend: Backend, others: list[Backend]
) -> None:
    if service.id not in commit.rights.in_network(backend.network or "").services:
        raise await commit.lacking(service.network, "service", service.name)
    if backend.declared is None:
        raise commit.refusal("add a backend without labels")
    granted = set(commit.rights.grants[service.network].published)
    for at in backend.declared.publications:
        for entry in published_entries(at.number, at.protocol, at.listen):
            if granted.isdisjoint((entry, *published_entries(at.number, at.protocol))):
                raise await commit.lacking(service.network, "publish", entry)
    declaring = {
        keys.port(*other.place): other for other in others if other.place and other.declared and other.ips
    }
    await commit.before.load(declaring)
    confined = await commit.before.peek_below(keys.CONFINED)
    ports = decoded(Port, [await commit.before.peek(key) for key in declaring])
    trusted = [declaring[keys.port(port.network, port.id)] for port in ports if port.host not in confined]
    if trusted and _terms(backend) not in map(_terms, trusted):
        raise commit.refusal(
            f"redefine service {service.name!r}", "deploy the new labels on an unconfined host first"
        )


def _terms(backend: Backend) -> Declaration | None:
    """Return a declaration without its container's state."""
    if (declared := backend.declared) is None:
        return None
    return Declaration(ports=declared.ports, health=declared.health).publishing(declared.publications)


async def _backends(commit: Commit, service: str) -> list[Backend]:
    stored = await commit.after.below(keys.backend.prefix(service))
    return list(decoded(Backend, map(stored.get, sorted(stored))))


async def check_health(commit: Commit, before: BackendHealth | None, after: BackendHealth | None) -> None:
    if after is not None:
        is_own = after.host == commit.host and await commit.owns(after.port)
    else:
        is_own = before is not None and (before.host == commit.host or await commit.owns(before.port))
    commit.require(is_own, "report the health of another host's backend")


async def check_publication(commit: Commit, before: Publication | None, after: Publication | None) -> None:
    if before is not None:
        is_obsolete = before.service and is_declared(before) and not await _is_wanted(commit, before)
        commit.require(is_obsolete or await commit.owns(before.port), f"unpublish {before.shown_name!r}")
    if after is None:
        return
    action = f"publish {after.shown_name!r} in this way"
    network = await commit.before.find(Network, keys.network(after.network))
    commit.require(network and network.physical, action)
    number = after.network, str(after.protocol), after.number
    if after.service is not None:
        service = await commit.after.find(Service, keys.service(after.service))
        commit.sets_only({"project", "service", "listen", "host_number"}, None, after)
        commit.require(service and service.project == after.project and is_declared(after), action)
        is_alone = len(await commit.after.below(keys.published_prefix(*number))) == 1
        commit.require(is_alone and await _is_wanted(commit, after), action)
        return
    port = await commit.own_port(after.port)
    commit.sets_only(_OF_PORT, None, after)
    commit.require(
        (after.host, after.project, after.port_network) == (port.host, port.project, port.network), action
    )
    commit.require({*after.inside} <= {*port.ips}, action)
    commit.require(not await commit.after.value(keys.published(*number, None)), action)


async def _is_wanted(commit: Commit, at: Publication) -> bool:
    wanted = merging.merged(await _backends(commit, at.service or "")).publications
    return DeclaredPublication(at.network, at.protocol, at.public_number, at.target_port, at.listen) in wanted


async def check_application(commit: Commit, before: Application | None, after: Application | None) -> None:
    """A host records only its own data, of its own services. That outdates no copy of another placed host."""
    action = f"{'change' if before else 'create'} application {getattr(before or after, 'name', '')!r}"
    if before is None or after is None or replace(after, data_copies=before.data_copies) != before:
        raise commit.refusal(action)
    places = [(copy.service, copy.host) for copy in after.data_copies]
    commit.require(places == sorted(set(places)), action)
    known = {(copy.service, copy.host): (copy.mounts, copy.former_names) for copy in before.data_copies}
    watched = {(copy.service, copy.host): copy.watched for copy in before.data_copies}
    for copy in after.data_copies:
        # A former name would let a later handover move another service's data.
        mounts, names = known.get((copy.service, copy.host), ((), ()))
        commit.require(copy.host == commit.host or copy.mounts in (mounts, ()), action)
        commit.require(
            copy.host == commit.host or copy.watched in (watched.get((copy.service, copy.host)), ()), action
        )
        own_names = {copy.service, *names, *ServiceData(before, copy.service).other_names}
        commit.require({*copy.former_names} <= own_names, action)
    renamed = _former_names(before, commit.host)
    before, after = _without_mounts(before), _without_mounts(after)
    for copy in set(before.data_copies) ^ set(after.data_copies):
        data = ServiceData(before, copy.service)
        hosts = (commit.host,) if copy.service in renamed else data.service.hosts
        # A first record would bind the other hosts of a service that may have no data at all.
        commit.require(hosts == (commit.host,) or (commit.host in hosts and data.current), action)
        if copy.host != commit.host and copy in after.data_copies:
            commit.require(replace(copy, is_outdated=False) in before.data_copies, action)
        elif copy.host != commit.host and not copy.is_outdated:
            is_kept = replace(copy, is_outdated=True) in after.data_copies
            commit.require(is_kept and copy.host not in hosts, action)


def _former_names(application: Application, host: str) -> set[str]:
    """Return the former names of the services that belong to a host alone, and still await their data."""
    return {
        name
        for service in application.services
        if service.hosts == (host,) and (data := ServiceData(application, service.name)).is_left_behind
        for name in data.other_names
        if ServiceData(application, name).is_covered_by(data.mounts)
    }


def _without_mounts(application: Application) -> Application:
    copies = (replace(copy, mounts=(), former_names=(), watched=()) for copy in application.data_copies)
    return replace(application, data_copies=tuple(copies))
