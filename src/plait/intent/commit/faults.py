"""Check that the store holds exactly the records that follow from the objects in it.

The records of every object are computed again (`records.py`) and compared with the store's. Use it on a quiet
store: during writes, an agent's report may exist for a moment longer than its port.
"""

from collections.abc import Callable, Iterator, Mapping
from typing import Any

import msgspec

from plait.intent.commit import records
from plait.model.chains import Chain, Function, MemberHealth, Step
from plait.model.checks import Invalid
from plait.model.codec import decode, encode
from plait.model.docker import DockerNetwork
from plait.model.entities import AddressPair, Entity, Host, Network, Port, Subnet
from plait.model.external import Exit, FloatingAddress, Publication
from plait.model.mesh import MeshHost
from plait.model.metadata import Metadata
from plait.model.mirrors import Mirror, Mirroring
from plait.model.policy import PERSONAL, AddressEntry, AddressGroup, Group, Rule
from plait.model.pool import AgentlessHost, Controller
from plait.model.routers import Peering, Router, RouterInterface
from plait.model.services import Backend, BackendHealth, Service
from plait.store import keys
from plait.store.api import Item

_FOLLOWING = (
    keys.NAMES,
    keys.ALLOCATIONS,
    keys.BOUND,
    keys.MEMBERS,
    keys.REFERENCES,
    keys.ASKED,
    keys.PAIRS,
    keys.USED,
    keys.TITLED,
    keys.GATEWAYS,
    keys.GATEWAY_HOSTS,
    keys.EXTERNAL,
    keys.CALLED,
    keys.DOCKED,
)
"""Keys that exist only on behalf of an entity: claims, references and indexes."""


def find_faults(stored: Mapping[str, Item]) -> Iterator[str]:
    """Yield objects that can't be read, and records that are missing, wrong, claimed twice or left over."""
    things: list[Entity] = []
    for key, item in stored.items():
        kind = kind_at(key)
        if kind is None:
            continue
        try:
            things.append(decode(kind, item.value))
        except Invalid as error:
            yield f"{key} is unreadable: {error}"
    expected: dict[str, bytes] = {}
    kinds: dict[str, type[Entity]] = {}
    for thing in things:
        for key, value in _records(thing).items():
            if expected.get(key, value) != value:  # a router's interfaces may share its claim of a MAC
                yield f"{key} is claimed twice: by {expected[key].decode()} and by {value.decode()}"
            expected[key], kinds[key] = value, type(thing)
    for key, value in expected.items():
        if key not in stored:
            yield f"{key} is missing"
        elif stored[key].value != value and _rewritten(key, stored[key].value, kinds[key]) != value:
            yield f"{key} is {stored[key].value.decode(errors='replace')} but should be {value.decode()}"
    for key in stored:
        if (key.startswith(_FOLLOWING) or _is_projection(key)) and key not in expected:
            yield f"{key} belongs to nothing that exists"
    yield from _orphans(stored, things)


def _rewritten(key: str, value: bytes, owner: type[Entity]) -> bytes:
    """Return a record of an object of kind `owner` as this version would write it.

    An earlier version wrote other bytes for the same value, because it lacked fields that now have defaults.
    """
    try:
        if key.startswith(keys.PAIRS):
            return msgspec.json.encode(msgspec.json.decode(value, type=tuple[AddressPair, ...]))
        return encode(decode(kind_at(key) or _COPIED_AS.get(owner, owner), value))
    except (Invalid, msgspec.DecodeError, UnicodeDecodeError):
        return value


_COPIED_AS: dict[type[Entity], type[Entity]] = {Function: Step, Mirror: Mirroring}
"""The kinds whose copies are of another kind."""


def _orphans(stored: Mapping[str, Item], things: list[Entity]) -> Iterator[str]:
    """Reports of agents about ports that don't exist, and objects that refer to missing objects."""
    for thing in things:
        for needed in _needs(thing):
            if needed not in stored:
                yield f"{thing.kind} {_id(thing)} needs {needed}, which does not exist"
    ports = {thing.id: thing for thing in things if isinstance(thing, Port)}
    for key in stored:
        if key.startswith(keys.STATUSES):
            host, id = key.removeprefix(keys.STATUSES).split("/", 1)
        elif key.startswith(keys.REACH):
            _, id, host = key.removeprefix(keys.REACH).split("/", 2)
        else:
            continue
        if id not in ports:
            yield f"{key} refers to a port that does not exist"
        elif ports[id].host != host:
            yield f"{key} refers to a port that is on host {ports[id].host}"
    chained = {(each.id, chain) for each in things if isinstance(each, Group) for chain in each.chains}
    for thing in things:
        if isinstance(thing, Metadata) and (thing.port not in ports or not ports[thing.port].has_metadata):
            yield f"{keys.metadata(thing.port)} is of a port that does not exist or has no metadata"
        if isinstance(thing, Backend) and thing.port in ports and thing.ips != ports[thing.port].ips:
            has = ", ".join(ports[thing.port].ips)
            yield f"backend {thing.id} has the addresses {', '.join(thing.ips)}, but its port has {has}"
        for group in thing.groups if isinstance(thing, Chain) else ():
            if (group, _id(thing)) not in chained:
                yield f"group {group} does not name its chain {_id(thing)}"
        for address in _inside(thing):
            port = ports.get(str(getattr(thing, "port", None)))
            if port is not None and address not in (*port.ips, *port.shared_ips):
                yield f"{thing.kind} {_id(thing)} forwards to {address}, which port {port.id} does not have"

    published = {_number(thing): thing for thing in things if isinstance(thing, Publication)}
    for thing in published.values():
        if thing.host is not None and (thing.network, thing.protocol, thing.number, None) in published:
            yield f"{thing.kind} {thing.id} at host {thing.host} is published at every host, too"


def _number(publication: Publication) -> tuple[str, str, int, str | None]:
    """Return the fields that no two publications may share."""
    return publication.network, publication.protocol, publication.number, publication.holder


def _inside(thing: Entity) -> tuple[str, ...]:
    """Return the addresses of its port that it forwards to."""
    match thing:
        case FloatingAddress() if thing.inside is not None:
            return (thing.inside,)
        case Publication():
            return thing.inside
    return ()


def _needs(thing: Entity) -> Iterator[str]:
    """Return the keys of the objects that this one requires."""
    match thing:
        case Subnet():
            yield keys.network(thing.network)
        case Port():
            yield keys.network(thing.network)
            yield from (keys.subnet(thing.network, fixed.subnet) for fixed in thing.addresses)
            yield from (keys.group(group) for group in thing.groups)
            if thing.has_metadata:
                yield keys.metadata(thing.id)
        case RouterInterface():
            yield keys.router(thing.router)
            yield keys.subnet(thing.network, thing.subnet)
        case Peering():
            yield from (keys.router(thing.router), keys.router(thing.peer))
        case Group() if thing.is_personal:
            yield keys.member(thing.id, thing.id.removeprefix(PERSONAL))
        case Group():
            yield from map(keys.chain, thing.chains)
        case Chain():
            yield from map(keys.group, sorted(thing.groups))
            yield from (keys.step(thing.id, function) for function in thing.functions)
        case Function():
            for member in thing.members:
                yield from map(keys.port, thing.networks, member.ports)
            if thing.chain is not None:
                yield keys.chain(thing.chain)
        case MemberHealth():
            yield from (
                keys.step(thing.chain, thing.function),
                keys.used(thing.port, Function.kind, thing.function),
            )
        case Rule():
            yield keys.group(thing.group)
            if thing.remote_group is not None:
                yield keys.group(thing.remote_group)
            if thing.address_group is not None:
                yield keys.address_group(thing.address_group)
        case AddressEntry():
            yield keys.address_group(thing.group)
        case Service():
            yield keys.network(thing.network)
            yield from (keys.subnet(thing.network, fixed.subnet) for fixed in thing.addresses)
        case Backend():
            yield from (keys.service(thing.service), keys.port(thing.network, thing.port))
        case BackendHealth():
            yield keys.backend(thing.service, thing.port)
        case Router() if thing.gateway is not None:
            yield keys.network(thing.gateway.network)
            yield from (keys.subnet(thing.gateway.network, each.subnet) for each in thing.gateway.addresses)
        case FloatingAddress():
            yield keys.subnet(thing.network, thing.subnet)
            if thing.port is not None and thing.port_network is not None:
                yield keys.port(thing.port_network, thing.port)
        case Publication():
            yield keys.network(thing.network)
            if thing.port is not None and thing.port_network is not None:
                yield keys.port(thing.port_network, thing.port)
            if thing.service is not None:
                yield keys.service(thing.service)
            if thing.floating is not None:
                yield keys.floating(thing.floating)
        case Mirror():
            for each in thing.tapped:
                yield keys.port(each.network, each.port) if each.port else keys.network(each.network)
        case Exit():
            yield keys.network(thing.network)
            yield from (keys.subnet(thing.network, fixed.subnet) for fixed in thing.addresses)
        case AgentlessHost():
            yield keys.inventory(thing.name)
        case DockerNetwork():
            yield keys.network(thing.network)
            yield from (keys.subnet(thing.network, pool.subnet) for pool in thing.pools)


def _id(thing: Entity) -> str:
    return str(getattr(thing, "id", "") or getattr(thing, "name", ""))


_KINDS: tuple[tuple[str, dict[str, type[Entity]]], ...] = (
    (keys.NETWORKS, {"info": Network, "subnet": Subnet}),
    (keys.ROUTERS, {"info": Router, "if": RouterInterface, "peer": Peering}),
    (keys.GROUPS, {"info": Group, "rule": Rule}),
    (keys.ADDRESS_GROUPS, {"info": AddressGroup, "entry": AddressEntry}),
    (keys.SERVICES, {"info": Service, "backend": Backend, "health": BackendHealth}),
    (keys.METADATA, {"info": Metadata}),
    (keys.FUNCTIONS, {"info": Function}),
    (keys.CHAINS, {"info": Chain, "health": MemberHealth}),
    (keys.MIRRORS, {"info": Mirror}),
)
"""Prefixes of objects that contain others. The part of the key behind the id names the kind."""
_ALONE: tuple[tuple[str, type[Entity]], ...] = (
    (keys.PORTS, Port),
    (keys.INVENTORY, Host),
    (keys.AGENTLESS, AgentlessHost),
    (keys.CONTROLLERS, Controller),
    (keys.MESH, MeshHost),
    (keys.FLOATING, FloatingAddress),
    (keys.PUBLICATIONS, Publication),
    (keys.EXITS, Exit),
    (keys.DOCKER, DockerNetwork),
)


def kind_at(key: str) -> type[Entity] | None:
    """Return the kind of the object whose own record has this key; None for copies, claims and reports."""
    for prefix, kinds in _KINDS:
        if key.startswith(prefix):
            return kinds.get(_word(key, prefix))
    return next((kind for prefix, kind in _ALONE if key.startswith(prefix)), None)


def _is_projection(key: str) -> bool:
    """Whether the key is a copy below a network or a chain, for agents that follow that."""
    if key.startswith(keys.CHAINS):
        return _word(key, keys.CHAINS) == "step"
    return key.startswith(keys.NETWORKS) and _word(key, keys.NETWORKS) in _PROJECTIONS


_PROJECTIONS = ("router", "service", "floating", "publication", "chain", "mirror")


def _word(key: str, prefix: str) -> str:
    return key.removeprefix(prefix).split("/", 2)[1]


_RECORDS: dict[type[Entity], Callable[[Any], records.Records]] = {
    Network: records.of_network,
    Subnet: records.of_subnet,
    Port: records.of_port,
    Host: records.of_host,
    AgentlessHost: lambda _: {},
    Controller: lambda _: {},
    MeshHost: records.of_mesh_host,
    Router: records.of_router,
    RouterInterface: records.of_interface,
    Peering: records.of_peering,
    Group: records.of_group,
    Rule: records.of_rule,
    AddressGroup: records.of_address_group,
    AddressEntry: records.of_address_entry,
    Service: records.of_service,
    Backend: records.of_backend,
    BackendHealth: lambda _: {},
    Metadata: lambda _: {},
    Function: records.of_function,
    Chain: records.of_chain,
    MemberHealth: lambda _: {},
    FloatingAddress: records.of_floating,
    Publication: records.of_publication,
    Mirror: records.of_mirror,
    Exit: records.of_exit,
    DockerNetwork: records.of_docker,
}


def _records(thing: Entity) -> records.Records:
    return _RECORDS[type(thing)](thing)
