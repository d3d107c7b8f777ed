"""The checks of the objects that belong to one host. Each raises NotGranted.

Only additions need a grant, so a host can remove its containers after its grant has shrunk.
"""

from ipaddress import ip_address, ip_network

from msgspec.structs import replace

from plait.cluster.confinement.commit import Commit
from plait.cluster.confinement.rights import decoded, trusted_dockers
from plait.intent.lookup.names import network_of_port
from plait.model.cluster.membership import ClusterSettings
from plait.model.engines.docker import DockerNetwork
from plait.model.entities import Host, Network, Port
from plait.model.networks.dns_names import names_of_port
from plait.model.routing.external import HostSnatAddresses, Publication
from plait.model.security.policy import PERSONAL, Group, Rule
from plait.model.services import Backend, Service
from plait.model.underlay.mesh import MeshHost
from plait.store import keys, relations

CONTAINER_FIELDS = frozenset(
    {"name", "mac", "addresses", "device", "groups", "hostname", "aliases", "namespace", "other_names"}
    | {"workload", "labelled", "foreign_networks", "has_foreign_egress", "is_secondary", "qos"}
    | {"lacks_host_uplink", "former_names"}
)
"""The fields of a port that follow from its container."""


async def check_port(commit: Commit, before: Port | None, after: Port | None) -> None:
    if before is not None and after is not None and await _only_loses_own_group(commit, before, after):
        return
    for port in filter(None, (before, after)):
        commit.require(port.host == commit.host, f"change port {port.name!r}, which is not its own")
    if before is not None:
        await _check_uses(commit, before, after)
    if after is None:
        return
    commit.require(before or not after.is_auxiliary, "run a proxy")
    commit.require(
        after.address_pairs == (before.address_pairs if before else ()), "route for other addresses"
    )
    fields = CONTAINER_FIELDS | (set() if before else {"project", "host", "sequence"})
    commit.sets_only(fields if after.enabled else fields | {"enabled"}, before, after)
    is_first = network_of_port(after.id) == after.network and after.sequence <= 1
    commit.require(before or is_first, f"take over port {after.id!r}")
    commit.require(not int(after.mac[:2], 16) & 1, f"use the MAC {after.mac}")
    if (added := {*after.addresses} - {*(before.addresses if before else ())}) or before is None:
        await commit.grant_in(after.network, after.project)
        await commit.may_claim(after.network, added)
    await _check_identity(commit, before, after)


async def _check_identity(commit: Commit, before: Port | None, port: Port) -> None:
    """Check the names and groups, by which other endpoints find and admit a port."""
    granted, had = commit.rights.in_network(port.network), before.groups if before else ()
    workload = None if before and before.workload == port.workload else port.workload
    if workload and not (await commit.grant_in(port.network, port.project)).has_workload(workload):
        raise await commit.lacking(port.network, "name", workload)
    for name in sorted({*names_of_port(port)} - {*(names_of_port(before) if before else ())}):
        if not granted.has_name(name):
            raise await commit.lacking(port.network, "name", name)
    await _check_groups(commit, port.network, {*port.groups} - {*had})
    for group in {*had} - {*port.groups}:
        commit.require(
            group not in granted.added_groups, f"take port {port.name!r} out of an operator's group"
        )


async def _check_groups(commit: Commit, network: str, groups: set[str]) -> None:
    for id in sorted(groups - {*commit.rights.in_network(network).groups}):
        group = await commit.before.find(Group, keys.group(id))
        raise await commit.lacking(network, "group", group.name if group else id)


async def _check_uses(commit: Commit, before: Port, after: Port | None) -> None:
    """No object may go on forwarding to an address that another host's container gets next."""
    if after is not None and {*before.ips} <= {*after.ips}:
        return
    for use in await commit.after.below(keys.used.prefix(before.id)):
        kind, _, id = use.partition("/")
        targets: tuple[str, ...] = before.ips if kind == relations.FLOATING else ()
        if kind == Service.kind and (
            backend := await commit.after.find(Backend, keys.backend(id, before.id))
        ):
            targets = backend.ips
        elif kind == relations.PUBLICATION and (
            to := await commit.after.find(Publication, keys.publication(id))
        ):
            targets = to.inside
        commit.require(
            after and {*targets} <= {*after.ips}, f"release port {before.name!r} while it is in use"
        )


async def _only_loses_own_group(commit: Commit, before: Port, after: Port) -> bool:
    own = PERSONAL + before.id
    without = replace(before, groups=tuple(group for group in before.groups if group != own))
    return before != after == without and await commit.after.value(keys.group(own)) is None


async def check_group(commit: Commit, before: Group | None, after: Group | None) -> None:
    """A port's own group is deleted with its last rule, which may have named a port of this host."""
    if before is None or after is not None or not before.is_personal:
        raise commit.refusal("change security groups")
    for users in (keys.rule, keys.reference, keys.member):
        commit.require(not await commit.after.below(users.prefix(before.id)), "change security groups")


async def check_rule(commit: Commit, before: Rule | None, after: Rule | None) -> None:
    """The rules that name a single port are deleted with it."""
    for group in (before.group, before.remote_group or "") if before and not after else ():
        port = group.removeprefix(PERSONAL)
        if (
            port != group
            and await commit.owns(port)
            and not await commit.after.value(keys.bound(commit.host, port))
        ):
            return
    raise commit.refusal("change rules")


async def check_docker(commit: Commit, before: DockerNetwork | None, after: DockerNetwork | None) -> None:
    for docker in filter(None, (before, after)):
        commit.require(docker.host == commit.host, f"change a Docker network of host {docker.host!r}")
    if after is not None:
        commit.require(not after.is_of_swarm, "take part in a swarm")
        await commit.grant_in(after.network, after.project)
        await _check_groups(commit, after.network, {*after.groups})
        is_made = any(
            other and other.is_made
            for other in (before, *await trusted_dockers(commit.before, after.network))
        )
        commit.require(is_made or not after.is_made, "mark a network for removal")


async def check_snat(
    commit: Commit, before: HostSnatAddresses | None, after: HostSnatAddresses | None
) -> None:
    for snat in filter(None, (before, after)):
        commit.require(snat.host == commit.host, f"change the SNAT addresses of host {snat.host!r}")
    if after is not None:
        network = await commit.before.find(Network, keys.network(after.network))
        commit.require(
            network and network.physical and len(after.addresses) <= 2, "take these SNAT addresses"
        )
        await commit.may_claim(after.network, after.addresses)


async def check_inventory(commit: Commit, before: Host | None, after: Host | None) -> None:
    if after is None or after.name != commit.host:
        raise commit.refusal("change the list of hosts")
    commit.sets_only({"silent_since", "ended_on_purpose", "is_unattended"}, before, after)


def _mesh_keys(host: MeshHost) -> set[str]:
    return {host.public_key, host.detour_key, host.first_key, host.gossip_key} - {""}


async def check_mesh(commit: Commit, before: MeshHost | None, after: MeshHost | None) -> None:
    """Receivers know a confined host's packets by its address, so that never changes."""
    if after is None or after.name != commit.host:
        raise commit.refusal("change the members of the mesh")
    members = decoded(MeshHost, (await commit.before.below(keys.MESH)).values())
    others = [member for member in members if member.name != commit.host]
    for key in _mesh_keys(after) - (_mesh_keys(before) if before else set()):
        commit.require(all(key not in _mesh_keys(other) for other in others), "use another host's key")
    if before is not None:
        commit.require(after.address == before.address, "change its address in the mesh")
        return
    settings = await commit.before.find(ClusterSettings, keys.SETTINGS)
    prefix = ip_network((settings and settings.mesh_network) or "0.0.0.0/0")
    is_free = all(other.address != after.address for other in others)
    commit.require(
        is_free and int(prefix[0]) < int(ip_address(after.address)) < int(prefix[-2]),
        f"take {after.address} in the mesh",
    )
