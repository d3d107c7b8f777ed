"""A confined host's rights by ids, from its grants by names and from the addresses that it holds."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import TypeVar

from msgspec.structs import replace

from plait.cluster.confinement.reading import Reading
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.cluster.grants import Confinement, Grant, NetworkGrant, is_among, joined
from plait.model.cluster.membership import Admission
from plait.model.codec import decode, encode
from plait.model.compose.applications import Application
from plait.model.engines.docker import DockerNetwork
from plait.model.entities import Entity, LiveHost, Network, Port, ReachMode
from plait.model.security.domains import is_public
from plait.model.security.policy import CLOSED, PERSONAL, Group
from plait.model.security.restrictions import Selector
from plait.model.underlay.mesh import MeshHost
from plait.store import keys
from plait.store.api import Delete, Put, Write

E = TypeVar("E", bound=Entity)


@dataclass(frozen=True, slots=True)
class Rights:
    """`grants`: the sum of a host's grants in each network, by the network's id."""

    confinement: Confinement
    grants: Mapping[str, Grant]

    def in_network(self, id: str) -> NetworkGrant:
        return self.confinement.networks.get(id, NetworkGrant())


def is_grantable(network: Network) -> bool:
    """Whether receivers can check a network: its packets cross the mesh, and its endpoints are announced."""
    return network.physical is None and not network.is_direct and network.reach is not ReachMode.ASK


def decoded(kind: type[E], values: Iterable[bytes | None]) -> Iterator[E]:
    """Yield the readable records. An unreadable one grants nothing, and `plait audit` names it."""
    for value in filter(None, values):
        with suppress(Invalid):
            yield decode(kind, value)


async def placed_grants(store: Reading, host: str) -> list[Grant]:
    applications = decoded(Application, (await store.peek_below(keys.APPLICATIONS)).values())
    return [
        application.grant_of(service)
        for application in applications
        for service in application.services
        if host in service.hosts
    ]


async def rights_of(store: Reading, host: str, own: Sequence[Grant]) -> Rights:
    """Return the rights of a host whose admission has the grants `own`. Raises StoreError."""
    await store.load(
        [keys.confined(host), keys.host(host), keys.mesh_host(host)],
        [keys.APPLICATIONS, keys.CONFINED, keys.bound.prefix(host), keys.spare.prefix(host)],
    )
    former = next(decoded(Confinement, [await store.value(keys.confined(host))]), Confinement(host=host))
    grants = await _by_network(store, [*own, *await placed_grants(store, host)])
    ports = list(decoded(Port, (await store.peek_below(keys.bound.prefix(host))).values()))
    spares = [rest.partition("/") for rest in await store.peek_below(keys.spare.prefix(host))]
    networks = {}
    for id, grant in grants.items():
        subnets = await store.peek_below(keys.subnet.prefix(id))
        addresses = {address for subnet, _, address in spares if subnet in subnets}
        addresses.update(*(port.ips for port in ports if port.network == id))
        groups = await _groups(store, host, grant) | await network_groups(store, id)
        further = {group for port in ports if port.network == id for group in port.groups} - groups
        before = former.networks.get(id, NetworkGrant())
        withdrawn = further & {*before.groups, *before.withdrawn_groups}
        if id not in former.networks:  # A former grant is unknown, so only a port's own group is certain.
            withdrawn = {group for group in further if not group.startswith(PERSONAL)}
        near = (other for other in grants if grants[other].project == grant.project)
        networks[id] = NetworkGrant(
            addresses=tuple(sorted(addresses)),
            groups=tuple(sorted(groups)),
            added_groups=tuple(sorted(further - withdrawn)),
            withdrawn_groups=tuple(sorted(withdrawn)),
            ports=tuple(sorted((port.id, port.mac) for port in ports if port.network == id)),
            project=grant.project,
            names=grant.names,
            workloads=grant.workloads,
            services=tuple(
                sorted([s for other in near for s in await _services(store, other, grants[other])])
            ),
        )
    live = next(decoded(LiveHost, [await store.peek(keys.host(host))]), None)
    confinement = Confinement(
        host=host,
        networks=networks,
        underlay_mtu_bytes=former.underlay_mtu_bytes or (live.underlay_mtu_bytes if live else None),
        mesh_address=await _mesh_address(store, host),
    )
    return Rights(confinement, grants)


async def confinement_writes(store: Reading, host: str) -> list[Write]:
    """Return the writes that make a host's `Confinement` current. Raises Invalid, StoreError.

    A deleted host keeps an empty one, because its announcements may outlast it.
    """
    key, member = keys.confined(host), await store.find(Admission, keys.admitted(host))
    stored = await store.value(key)
    if member is not None and member.grants is not None:
        rights = await rights_of(store, host, member.grants)
        wanted = replace(rights.confinement, address=_if_public(member.address))
    elif member is None and stored is not None:
        wanted = Confinement(host=host, mesh_address=await _mesh_address(store, host))
    else:
        return [] if stored is None else [Delete(key)]
    # Managers of two versions must not overwrite each other for the fields that only one of them knows.
    is_current = any(replace(known, extra=()) == wanted for known in decoded(Confinement, [stored]))
    return [] if is_current else [Put(key, encode(wanted))]


def _if_public(address: str) -> str:
    with suppress(Invalid):
        return str(checks.ip(address)) if is_public(address) else ""
    return ""


async def admission_writes(store: Reading, member: Admission) -> list[Write]:
    """Return the writes of an admission and of its confinement, which `store.compares` guard."""
    key, value = keys.admitted(member.host), encode(member)
    return [Put(key, value), *await confinement_writes(store.after({key: value}), member.host)]


async def trusted_dockers(store: Reading, network: str) -> list[DockerNetwork]:
    """Return the Docker networks of unconfined hosts that stand for a network."""
    confined = await store.peek_below(keys.CONFINED)
    docked = await store.peek_below(keys.docked.prefix(network))
    wanted = [keys.DOCKER + rest for rest in docked if rest.partition("/")[0] not in confined]
    await store.load(wanted)
    return list(decoded(DockerNetwork, [await store.peek(key) for key in wanted]))


async def network_groups(store: Reading, network: str) -> set[str]:
    """Return the groups that all containers of a network are in."""
    return {group for docker in await trusted_dockers(store, network) for group in docker.groups}


async def _by_network(store: Reading, grants: Sequence[Grant]) -> dict[str, Grant]:
    claims: dict[str, list[Grant]] = {}
    for grant in grants:
        for name in grant.networks:
            claims.setdefault(keys.name(Network.kind, grant.project, name), []).append(grant)
    await store.load(claims)
    by_id = {id.decode(): joined(own) for claim, own in claims.items() if (id := await store.peek(claim))}
    folders = [
        kind.prefix(id) for id in by_id for kind in (keys.subnet, keys.service_on_network, keys.docked)
    ]
    for project in {grant.project for grant in grants}:
        folders += keys.containers.prefix(project), keys.name.prefix(Group.kind, project)
    await store.load(map(keys.network, by_id), folders)
    networks = decoded(Network, [await store.peek(keys.network(id)) for id in sorted(by_id)])
    return {network.id: by_id[network.id] for network in networks if is_grantable(network)}


async def _groups(store: Reading, host: str, grant: Grant) -> set[str]:
    def is_granted(selector: Selector) -> bool:
        is_replica = any(Selector(workload).covers(selector) for workload in grant.workloads)
        return selector.host in ("", host) and (is_replica or grant.has_workload(selector.name))

    by_name = await store.peek_below(keys.name.prefix(Group.kind, grant.project))
    naming = await store.peek_below(keys.containers.prefix(grant.project))
    return {
        *(id.decode() for name, id in by_name.items() if {name, id.decode()} & {CLOSED, *grant.groups}),
        *(
            id
            for id, named in naming.items()
            if any(map(is_granted, map(Selector.parse, named.decode().split())))
        ),
    }


async def _services(store: Reading, network: str, grant: Grant) -> list[str]:
    listed = (await store.peek_below(keys.service_on_network.prefix(network))).items()
    return [id for id, names in listed if any(is_among(n, grant.services) for n in names.decode().split())]


async def _mesh_address(store: Reading, host: str) -> str:
    for record in decoded(MeshHost, [await store.peek(keys.mesh_host(host))]):
        if await store.peek(keys.mesh_address(record.address)) in (None, host.encode()):
            return record.address
    return ""
