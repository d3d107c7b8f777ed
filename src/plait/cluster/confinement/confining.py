"""Confine a member, change its grants, and release it."""

from collections.abc import Sequence

from msgspec.structs import replace

from plait.cluster.confinement.commit import SITE_RULES
from plait.cluster.confinement.committing import report_key
from plait.cluster.confinement.reading import Reading
from plait.cluster.confinement.rights import (
    Rights,
    admission_writes,
    decoded,
    is_grantable,
    placed_grants,
    rights_of,
)
from plait.cluster.etcd import etcd
from plait.cluster.etcd.etcd_members import open_members
from plait.cluster.etcd.manager_versions import can_read_by_manager
from plait.cluster.etcd.users import Users
from plait.cluster.files import of_store
from plait.intent import Intent, IntentError, NotFound
from plait.intent.commit.transactions import Failed, Plan, carry_out
from plait.intent.lookup.uses import uses_of
from plait.model.cluster.grants import (
    CONFINES,
    Grant,
    NetworkGrant,
    foreign_traffic,
    joined,
    merged,
    published_entries,
)
from plait.model.cluster.membership import Admission, ClusterSettings, enforces_roles
from plait.model.engines.docker import DockerNetwork
from plait.model.entities import Port
from plait.model.networks.dns_names import names_of_port
from plait.model.security.policy import CLOSED, IMPLICIT
from plait.model.underlay.mesh import Encryption
from plait.store import keys, screened
from plait.store.api import Delete, Store, Write
from plait.store.reads import read_below


async def check_cluster(store: Store) -> None:
    """Raise IntentError unless all hosts would enforce a confinement."""
    reading = Reading(store)
    settings = await reading.find(ClusterSettings, keys.SETTINGS)
    if settings is None or settings.encryption != Encryption.WIREGUARD:
        raise IntentError(
            "only WireGuard proves which host has sent a packet",
            "finish 'plait cluster encrypt' with --lower-mtu first"
            if settings
            else "run 'plait cluster init'",
        )
    live = {host.name: host for host in await screened.live_hosts(store)}
    for member in decoded(Admission, (await reading.below(keys.ADMITTED)).values()):
        host = member.host
        is_able = CONFINES in live[host].abilities if host in live else not member.is_manager
        if not is_able and not member.is_confined:
            raise IntentError(f"host {host} can't check a confined host", "upgrade and start its agent first")
        version = await reading.peek(keys.etcd_version(host)) if member.is_manager else None
        if version and not enforces_roles(version.decode()):
            raise IntentError(f"etcd {version.decode()} on {host} does not enforce roles", "upgrade it first")


async def checked(store: Store, grant: Grant) -> Grant:
    """Return a grant with the names of its networks and groups, which must exist. Raises IntentError."""
    intent = Intent(store, project=grant.project)
    networks = [await intent.networks.get(ref) for ref in grant.networks]
    for network in networks:
        if not is_grantable(network):
            raise IntentError(
                f"hosts can't check a confined host in network {network.name!r}",
                "use a network that is not physical, direct or looked up on demand",
            )
    groups = [(await intent.groups.get(ref)).name for ref in grant.groups]
    return replace(grant, networks=tuple(network.name for network in networks), groups=tuple(groups))


async def confine(
    store: Store, host: str, grants: Sequence[Grant], *, replaces: bool = False, is_dry: bool = False
) -> tuple[Sequence[Grant], Sequence[Grant]]:
    """Add grants, and return the host's own and those of its placed services. Raises IntentError.

    Unless `replaces`, a host that was not confined also gets grants for all that it runs.
    """

    async def make(failed: Failed) -> Plan[tuple[Sequence[Grant], Sequence[Grant]]]:
        member = await _member(reading := Reading(store), host)
        kept: Sequence[Grant] = () if replaces else member.grants or ()
        writes: list[Write] = [Delete(report_key(host))]
        if not member.is_confined:
            await _refuse_obstacles(store, member)
            await check_cluster(store)
            kept = () if replaces else await _grants_in_use(store, await rights_of(reading, host, grants))
            # With its token, the host could join again under another name.
            writes.append(Delete(keys.permit(member.permit)))
        own = merged([*kept, *grants])
        by_manager = member.reads_by_manager or await can_read_by_manager(store, host)
        after = replace(member, grants=own, is_limited=True, is_read_only=False, reads_by_manager=by_manager)
        writes += await admission_writes(reading, after)
        return Plan(
            (own, await placed_grants(reading, host)), [*reading.compares.values()], () if is_dry else writes
        )

    return await carry_out(store, make, f"host {host!r}")


async def release(store: Store, host: str) -> None:
    """Give a host the rights of a member again. Raises NotFound."""

    async def make(failed: Failed) -> Plan[None]:
        member = await _member(reading := Reading(store), host)
        writes = await admission_writes(
            reading, replace(member, grants=None, is_read_only=False, reads_by_manager=False)
        )
        return Plan(None, [*reading.compares.values()], [*writes, Delete(report_key(host))])

    await carry_out(store, make, f"host {host!r}")


async def update_user(url: str, host: str) -> None:
    """On a manager, give a host its roles at once, even if `plait-manager` is down. Raises StoreError."""
    if (files := of_store(url)) is not None and files.is_manager:
        async with open_members(files) as members:
            member = await members.choose()
            await Users(member.store, member.admin, etcd_port=etcd.port(files)).update(host)


async def _member(store: Reading, host: str) -> Admission:
    if (member := await store.find(Admission, keys.admitted(host))) is None:
        raise NotFound(f"host {host!r} is not a member of a cluster", "see 'plait cluster status'")
    return member


async def _refuse_obstacles(store: Store, member: Admission) -> None:
    host, remedy = member.host, "move that to another host first"
    if member.is_manager:
        raise IntentError(f"host {host} is a manager", f"run 'plait cluster demote {host}' first")
    for router in (await store.snapshot(keys.gateway_host.prefix(host))).items.values():
        raise IntentError(f"host {host} is a gateway of router {router.value.decode()!r}", remedy)
    if any(docker.is_of_swarm for docker in await read_below(store, DockerNetwork, keys.docker.prefix(host))):
        raise IntentError(f"host {host} has a network of a swarm", remedy)
    for port in await read_below(store, Port, keys.bound.prefix(host)):
        if reason := foreign_traffic(port):
            raise IntentError(f"host {host} can't be confined, because port {port.name!r} {reason}", remedy)


async def _grants_in_use(store: Store, rights: Rights) -> list[Grant]:
    """Return the grants that a host's ports and Docker networks need besides its `rights`."""
    host = rights.confinement.host
    needed = [
        Grant(project=docker.project, networks=(docker.network,), groups=docker.groups)
        for docker in await read_below(store, DockerNetwork, keys.docker.prefix(host))
        if docker.network not in rights.grants or docker.groups
    ]
    for port in await read_below(store, Port, keys.bound.prefix(host)):
        needed += await _grants_of_port(store, port, rights)
    named = [await checked(store, grant) for grant in needed]
    return [replace(grant, groups=tuple({*grant.groups} - {CLOSED})) for grant in named]


async def _grants_of_port(store: Store, port: Port, rights: Rights) -> list[Grant]:
    workloads = (port.workload,) if port.workload and port.application else ()
    granted, implied = rights.in_network(port.network), NetworkGrant(workloads=workloads)
    names = {*names_of_port(port), *(() if workloads or not port.workload else (port.workload,))}
    uses = await uses_of(store, port.id)
    needed = {
        port.network: Grant(
            groups=tuple(
                id for id in port.groups if id not in granted.groups and not id.startswith(IMPLICIT)
            ),
            names=tuple(name for name in names if not granted.has_name(name) and not implied.has_name(name)),
            workloads=workloads,
        )
    }
    sites = tuple(
        site for rules in SITE_RULES for thing in uses.by(rules.type) for site in rules.of_object(thing)
    )
    for backend in uses.backends:
        service = await Intent(store, project=port.project).services.get(backend.service)
        numbers = backend.declared.publications if backend.declared else ()
        of_service = Grant(
            services=(service.name, *service.aliases),
            sites=sites,
            published=tuple(
                entry for at in numbers for entry in published_entries(at.number, at.protocol, at.listen)
            ),
        )
        needed[service.network] = joined([needed.get(service.network, Grant()), of_service])
    missing = {id: grant.without(rights.grants.get(id, Grant())) for id, grant in needed.items()}
    return [
        replace(grant, project=port.project, networks=(id,))
        for id, grant in missing.items()
        if grant != Grant() or id not in rights.grants
    ]
