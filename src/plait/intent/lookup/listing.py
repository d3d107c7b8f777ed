"""A project's objects by name, read apart from writing: a listing imports nothing that checks or claims.

The project None stands for all; a name then means the objects of that name in any project.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from plait.intent.errors import NotFound
from plait.model import checks
from plait.model.codec import decode
from plait.model.entities import Network, Port, Subnet
from plait.model.security.policy import Group
from plait.store import keys
from plait.store.api import Item, Reader
from plait.store.reads import read_below, read_objects

if TYPE_CHECKING:
    from plait.intent.lookup.names import Named
    from plait.model.routing.routers import Router
    from plait.model.services import Service


async def networks(store: Reader, project: str | None) -> list[Network]:
    """Return all networks of a project, by name."""
    return await things(store, Network, keys.NETWORKS, project)


async def network_names(store: Reader, within: "Iterable[Port | Subnet | Service]") -> dict[str, str]:
    """Return the names of the networks that these objects are in, by id."""
    found = await read_objects(store, Network, sorted({keys.network(each.network) for each in within}))
    return {each.id: each.name for each in found}


async def external_networks(store: Reader) -> list[Network]:
    """Return the external networks of all projects, which every project may use; by project and name."""
    external = {key.rpartition("/")[2] for key in (await store.snapshot(keys.EXTERNAL)).items}
    found = await read_objects(store, Network, [keys.network(id) for id in external])
    return sorted(found, key=lambda each: (each.project, each.name))


async def prefixes_of(store: Reader, networks: Sequence[Network]) -> dict[str, list[str]]:
    """Return the prefixes of each network's subnets, by the network's id."""
    below = await store.snapshots([keys.subnet.prefix(each.id) for each in networks]) if networks else []
    found = [decode(Subnet, item.value) for snapshot in below for item in snapshot.items.values()]
    result: dict[str, list[str]] = {each.id: [] for each in networks}
    for subnet in sorted(found, key=lambda each: (each.version, each.prefix)):
        result[subnet.network].append(subnet.prefix)
    return result


async def subnets(store: Reader, project: str | None, *, network: str | None = None) -> list[Subnet]:
    """Return the subnets of a project or of one network, by network and prefix. Raises NotFound."""
    within = await ids(store, Network, project, network)
    found = await _below(store, map(keys.subnet.prefix, within) if within else [keys.NETWORKS])
    of_all = [decode(Subnet, item.value) for key, item in found.items() if keys.is_subnet(key)]
    return sorted(
        (each for each in of_all if project in (None, each.project)),
        key=lambda each: (each.network, each.version, each.prefix),
    )


async def ports(
    store: Reader,
    project: str | None,
    *,
    network: str | None = None,
    host: str | None = None,
    group: str | None = None,
) -> list[Port]:
    """Return the ports of a project, or those of a network, host and group; by name. Raises NotFound."""
    within = await ids(store, Network, project, network)
    among = await ids(store, Group, project, group)
    if host is not None:
        prefixes = [keys.bound.prefix(checks.name(host, "host"))]
    else:
        prefixes = [keys.port.prefix(each) for each in within] or [keys.PORTS]
    found = [decode(Port, item.value) for item in (await _below(store, prefixes)).values()]
    if host is not None and not found:
        await refuse_unknown_host(store, host)
    if within:
        found = [port for port in found if port.network in within]
    if among:
        found = [port for port in found if not among.isdisjoint(port.groups)]
    return sorted((port for port in found if project in (None, port.project)), key=lambda port: port.name)


async def services(store: Reader, project: str | None, *, network: str | None = None) -> "list[Service]":
    """Return the services of a project or of one network, by name. Raises NotFound."""
    from plait.model.services import Service

    within = await ids(store, Network, project, network)
    found = await things(store, Service, keys.SERVICES, project)
    return [each for each in found if not within or each.network in within]


async def groups(store: Reader, project: str | None) -> list[Group]:
    """Return the groups of a project that were made by name: a port's own group is left out."""
    return [each for each in await things(store, Group, keys.GROUPS, project) if not each.is_implicit]


async def things(store: Reader, kind: "type[Named]", prefix: str, project: str | None) -> "list[Named]":
    """Return a project's objects of one kind, by name; each has its own record at PREFIX/ID/info."""
    found = (await store.snapshot(prefix)).items
    of_all = [decode(kind, item.value) for key, item in found.items() if key.endswith("/info")]
    return sorted((each for each in of_all if project in (None, each.project)), key=lambda each: each.name)


def counted_kinds() -> list[str]:
    """Return the kinds by whose names (`keys.name`) a project exists; subnets count with their networks."""
    # The table imports every kind of object, which most listings don't need.
    from plait.store.kinds import all_kinds

    return [kind.names for kind in all_kinds() if kind.names and kind.type is not Subnet]


async def projects(store: Reader) -> dict[str, Counter[str]]:
    """Return all projects by name, with the number of their objects of each kind."""
    found: defaultdict[str, Counter[str]] = defaultdict(Counter)
    counted = counted_kinds()
    for key in (await store.snapshot(keys.NAMES)).items:
        kind, project, _ = key.removeprefix(keys.NAMES).split("/", 2)
        if kind in counted:
            found[project][kind] += 1
    return dict(sorted(found.items()))


async def refuse_unknown_project(store: Reader, project: str) -> None:
    """Raise NotFound if the project is empty: a project exists only while it has objects."""
    found = await store.snapshots([keys.name.prefix(kind, project) for kind in counted_kinds()])
    if not any(snapshot.items for snapshot in found):
        raise NotFound(f"there is nothing in project {project!r}", "check its name ('plait project list')")


async def refuse_unknown_host(store: Reader, host: str) -> None:
    """Raise NotFound if the cluster has no such host."""
    from plait.intent.lookup.known_hosts import known_hosts

    await known_hosts(store, [host])


async def _below(store: Reader, prefixes: Iterable[str]) -> dict[str, Item]:
    found: dict[str, Item] = {}
    for prefix in prefixes:
        found |= (await store.snapshot(prefix)).items
    return found


async def ids(store: Reader, kind: "type[Named]", project: str | None, ref: str | None) -> set[str]:
    """Return the ids of the networks or groups that `ref` names; none without it. Raises NotFound."""
    if ref is None:
        return set()
    if project is None:
        found = await things(store, kind, keys.NETWORKS if kind is Network else keys.GROUPS, None)
        if named := {each.id for each in found if ref in (each.name, each.id)}:
            return named
        raise NotFound(
            f"no project has a {kind.kind} {ref!r}", f"'plait {kind.kind} list -A' shows those that exist"
        )
    # `names` imports every kind of object, so it is imported only if a name is given.
    from plait.intent.lookup import names

    return {(await names.resolve(store, kind, project, ref))[0].id}


async def routers_on(store: Reader, network: str) -> "list[Router]":
    """Return the routers with an interface on a network (an id)."""
    from plait.model.routing.routers import Router, RouterInterface

    interfaces = await read_below(store, RouterInterface, keys.router_on_network.prefix(network))
    return await read_objects(store, Router, sorted(keys.router(each.router) for each in interfaces))
