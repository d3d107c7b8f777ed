"""The prefixes of the store that a host's containers may need. Pure.

A view has only what running ports reach. The scope also has what the next container will reach: the engines'
networks with their routers and services, and all security groups of their projects.
"""

from collections.abc import Iterator

from plait.model.engines.docker import DockerNetwork
from plait.model.entities import ATTACHED_DEVICE, Entity, Network, Port
from plait.model.routing.external import Publication
from plait.model.security.policy import Group
from plait.model.view.kinds import view_kinds
from plait.store import keys
from plait.store.kinds import kind_of
from plait.store.view_loader import flow_sources

_FOLDERS = (keys.NETWORKS, keys.ROUTERS, keys.GROUPS, keys.ADDRESS_GROUPS, keys.SERVICES)


def of_host(host: str) -> set[str]:
    """Return the prefixes from which all others follow."""
    own = (kind.prefix(host) for kind in (keys.bound, keys.docker, keys.spare, keys.exit))
    return {keys.EXTERNAL, keys.SWARM_CATALOGS, *own}


def of_network(project: str, network: str) -> tuple[str, str]:
    """Return the prefixes from which all follows that containers in a network (an id) need."""
    return keys.network.folder(network), keys.name.prefix(Group.kind, project)


def is_attached(port: Port) -> bool:
    """Whether a frontend has created a port together with its device, and no controller manages it."""
    is_plain = port.pod is None and not port.annexes
    return is_plain and ATTACHED_DEVICE.fullmatch(port.device or "") is not None


def concerns(host: str, thing: Entity) -> bool:
    """Whether an object is of use to a host. An external network also lists other hosts' published ports."""
    return not isinstance(thing, Publication) or thing.host in (None, host)


def named_by_key(key: str, value: bytes) -> Iterator[str]:
    """Yield the prefixes that an index names."""
    match key.removeprefix(keys.ROOT).split("/"):
        case ["external" | "vrf", _, network]:
            yield keys.network.folder(network)
        case ["name", Group.kind, *_]:
            yield keys.group.folder(value.decode(errors="replace"))
        case ["net", _, word, id, *_]:
            yield from (source.prefix_of(id) for source in flow_sources() if source.kind == word)


def named_by_object(thing: Entity) -> Iterator[str]:
    """Yield the prefixes of all objects that an object refers to."""
    if isinstance(thing, Port) and not is_attached(thing):
        return
    if isinstance(thing, Port | DockerNetwork):
        yield from of_network(thing.project, thing.network)
    if isinstance(thing, Network) and thing.vrf is not None:
        yield keys.vrf.prefix(thing.vrf)
    if isinstance(thing, Network) and thing.is_shared:
        yield keys.foreign.prefix(thing.id)
    for needed in kind_of(type(thing)).needs(thing):
        key = needed.replace(keys.PORTS, keys.NETWORKS, 1)
        for folder in filter(key.startswith, _FOLDERS):
            yield f"{folder}{key.removeprefix(folder).partition('/')[0]}/"
    for source in flow_sources():
        yield from map(source.prefix_of, source.named_by(thing))
    if (kind := view_kinds().get(type(thing))) is not None and kind.ports is not None:
        yield from (keys.network.folder(network) for network, _ in kind.ports(thing))
