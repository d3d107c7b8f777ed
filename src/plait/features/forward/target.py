"""A name as the port that gets one connection. It is resolved for each connection, so it follows changes.

    NAME                      a port or service of the project, by its name or id
    NAME, NAME.NETWORK        otherwise its DNS name: a container's name, its Compose service, an alias
    PROJECT/SERVICE           otherwise any name of containers (`model/engines/containers.py`)
    port/NAME, service/NAME   only that kind

An address is no target, so nothing but the project's own endpoints can be reached. Nor is a device or a
proxy: each has a port in the project, but is a machine that the project does not own.
"""

import random
import re
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from plait.features.forward.records import FORWARDS
from plait.intent.cluster.host_states import read_hosts
from plait.intent.errors import Ambiguous, IntentError, NotFound, NotUp, SoughtName, some
from plait.intent.lookup import listing, names
from plait.intent.lookup.containers import PortLookup
from plait.intent.lookup.suggestions import with_suggestion
from plait.intent.ports.port_status import read_statuses, state_of
from plait.intent.services.service_state import read_state
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.engines.containers import container_key
from plait.model.entities import MORE_ALIASES, LiveHost, Network, Port
from plait.model.networks.dns_names import has_name
from plait.model.routing import host_uplink
from plait.model.security.policy import Protocol
from plait.model.services import Service, ServicePort
from plait.store import keys
from plait.store.api import Store
from plait.store.reads import read_objects

_DNS_NAME = re.compile(r"[\w.-]{1,253}", re.ASCII)
_Kinds = tuple[type[Port] | type[Service], ...]
_KINDS: dict[str, _Kinds] = {"port": (Port,), "service": (Service,), "svc": (Service,)}


class Target(NamedTuple):
    """TCP port `number` of a port that is up on a host whose agent runs."""

    port: Port
    number: int
    host: LiveHost

    def __str__(self) -> str:
        return f"port {self.port.name!r} on host {self.host.name!r}"


async def resolve(store: Store, project: str, name: str, number: int, *, caller: str) -> Target:
    """Return the target of a connection of `caller`. Raises IntentError, Invalid, StoreError."""
    found = await _find(store, checks.name(project, "project"), name)
    ends = [(each, number) for each in found if isinstance(each, Port)]
    if isinstance(service := found[0], Service):
        ends = await _backends(store, service, _tcp_port(service, number), caller)
    refusals = []
    for port, target in ends:
        try:
            return Target(port, target, await _host_of(store, port))
        except NotUp as error:
            refusals.append(error)
    raise refusals[0]


async def _find(store: Store, project: str, text: str) -> Sequence[Port | Service]:
    """Return one service, or the ports that share a name. Raises NotFound, Ambiguous."""
    word, slash, name = text.partition("/")
    kinds, name = (
        (_KINDS[word.lower()], name) if slash and word.lower() in _KINDS else ((Port, Service), text)
    )
    found: list[Port | Service] = []
    for kind in kinds:
        with suppress(NotFound, Invalid):
            thing, _ = await names.resolve(store, kind, project, name)
            assert isinstance(thing, Port | Service)
            found.append(thing)
    if len(found) > 1:
        raise Ambiguous(f"{name!r} is a port and a service", f"write port/{name} or service/{name}")
    found = found or await _by_dns_name(store, project, name.lower().rstrip("."), kinds)
    lookup = PortLookup(store, project)
    if len(found) == 1 and isinstance(found[0], Port):
        return await lookup.widened(text, found[0])
    if things := found or await lookup.of_containers(text):
        return things
    missing = NotFound(
        f"there is no {' or '.join(kind.kind for kind in kinds)} {name!r} in project {project!r}",
        "'plait port list' and 'plait service list' show those that exist",
        SoughtName(name, [keys.name.prefix(kind.kind, project) for kind in kinds], project),
    )
    raise await with_suggestion(store, project, missing)


async def _by_dns_name(store: Store, project: str, name: str, kinds: _Kinds) -> list[Port | Service]:
    """Return those with the name in one network. Raises Ambiguous if networks disagree about the name."""
    found: dict[str, list[Port | Service]] = {}
    for network in await listing.networks(store, project):
        things = await _in_network(store, network, name.removesuffix(f".{network.name.lower()}"))
        things = [each for each in things if isinstance(each, kinds) and each.project == project]
        if things:
            found[network.name] = things
    if len({frozenset(map(_identity, things)) for things in found.values()}) > 1:
        raise Ambiguous(f"{name!r} is a name in {some('network', list(found))}", f"write {name}.NETWORK")
    return next(iter(found.values()), [])


async def _in_network(store: Store, network: Network, name: str) -> list[Port | Service]:
    """Return the service with a DNS name, or else the ports, by their names."""
    if not _DNS_NAME.fullmatch(name):
        return []
    of_services = keys.service_on_network.prefix(network.id)
    called = (keys.called.prefix(network.id, indexed) for indexed in (name, MORE_ALIASES))
    services, *ports = await store.snapshots([of_services, *called])
    for key, item in services.items.items():
        if name.encode() in item.value.split():
            return [*await read_objects(store, Service, [keys.service(key.removeprefix(of_services))])]
    ids = {key.rpartition("/")[2] for listed in ports for key in listed.items}
    own = await store.get([names.name_key(Port, network.project, name)])
    ids |= {item.value.decode() for item in own.items.values()}
    found = await read_objects(store, Port, [keys.port(network.id, id) for id in ids])
    return [*sorted((port for port in found if has_name(port, name)), key=lambda port: port.name)]


def _identity(thing: Port | Service) -> object:
    """Return a value that the ports of one container share."""
    return container_key(thing) if isinstance(thing, Port) else thing.id


def _tcp_port(service: Service, number: int) -> ServicePort:
    """Raises IntentError if the service has no such port."""
    if (port := service.port_at(Protocol.TCP, number)) is None:
        numbers = [str(listed.number) for listed in service.ports if listed.protocol is Protocol.TCP]
        remedy = f"choose {' or '.join(numbers)}" if numbers else "name a port behind it"
        raise IntentError(f"service {service.name!r} has no TCP port {number}", remedy)
    return port


async def _backends(store: Store, service: Service, port: ServicePort, caller: str) -> list[tuple[Port, int]]:
    """Return the ports that take connections, with their targets, in a random order by weight. Raises NotUp.

    Backends by address are left out, because an address is no target.
    """
    seed = caller if service.is_sticky(port) else random.random()
    # Rendezvous hashing: with affinity, a caller keeps its backend while others are added and removed.
    ranks = {
        random.Random(f"{seed} {each.port.id}").expovariate(each.backend.weight): (each.port, target)
        for each in (await read_state(store, service)).chosen
        if each.port is not None and each.port.project == service.project
        if (target := each.backend.target(port)) is not None
    }
    if not ranks:
        raise NotUp(
            f"service {service.name!r} has no healthy backend", f"see 'plait service show {service.name}'"
        )
    return [ranks[rank] for rank in sorted(ranks)]


async def _host_of(store: Store, port: Port) -> LiveHost:
    """Return the host that can connect to a port now. Raises NotUp."""
    show = f"see 'plait port show {port.name}'"
    if port.is_of_device:
        raise NotUp(f"port {port.name!r} is a device", "name a container or a VM")
    if port.is_auxiliary or port.project == host_uplink.PROJECT:
        raise NotUp(f"port {port.name!r} belongs to Plait itself", "name a container or a VM")
    if port.host is None:
        raise NotUp(f"port {port.name!r} is on no host", show)
    where = f"host {port.host!r} of port {port.name!r}"
    host = next((state for state, _ in await read_hosts(store, [port.host])), None)
    if host is not None and host.agentless is not None:
        raise NotUp(f"{where} is driven by a controller", "only hosts with an agent can forward")
    if host is None or host.live is None or host.health is None:
        raise NotUp(f"the agent on {where} is not running", "start it")
    if FORWARDS not in host.live.abilities:
        raise NotUp(f"the agent on {where} can't forward", "leave its option host_services on")
    if state_of(port, (await read_statuses(store, [port])).get(port.id), has_agent=True) != "up":
        raise NotUp(f"port {port.name!r} is not up", show)
    return host.live
