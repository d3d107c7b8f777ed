"""The objects of a connectivity test, in a project of their own: made, read, and removed.

    cluster/test/<id>   the request, under the command's lease
    leftover/<id>       written with it, and deleted after the last object

Rule 1: a project whose `leftover/` has no request is removed by any command or agent that finds it.
"""

import random
from collections.abc import Awaitable, Iterable, Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_address
from typing import NamedTuple

from plait.intent.errors import IntentError, InUse, NotFound, Taken
from plait.intent.external.publishing import PortNumber
from plait.intent.external.snat_addresses import exits_of
from plait.intent.intent import Intent
from plait.intent.lookup.physical_networks import load_external
from plait.intent.services.service_spec import ServiceSpec
from plait.model.entities import Network, TransportChoice
from plait.model.health.connectivity import (
    ALLOWED_PORT,
    CLIENT,
    PUBLIC_PORT,
    ROUTER,
    SERVER,
    SERVICE,
    SERVICE_PORT,
    VERSIONS,
    Request,
    Version,
    is_id,
    project_of,
)
from plait.model.routing.external import RouterGateway, V6Egress
from plait.model.security.policy import Direction, Protocol
from plait.model.services import ServicePort
from plait.runtime.retry import Retry
from plait.store import keys
from plait.store.api import Delete, Store
from plait.store.reads import read_object

_PUBLISHED = range(61000, 65000)
"""Above the port numbers that connections from inside leave with."""
_ATTEMPTS = 20


class ExternalTarget(NamedTuple):
    """An external address and TCP port that are forwarded to a test's server."""

    address: str
    port: int


class ExternalAccess(NamedTuple):
    """A test's egress and ingress: the router's `gateway` on the network `external`, the addresses of the
    `routers` there, and each host's `entrances`."""

    gateway: RouterGateway
    external: Network
    routers: Mapping[Version, str]
    entrances: Mapping[str, Sequence[ExternalTarget]]


async def build(intent: Intent, transport: TransportChoice) -> None:
    """Make the networks, the router and the groups. Raises IntentError."""
    router = await intent.routers.create(ROUTER)
    for role in (CLIENT, SERVER):
        network = await intent.networks.create(role.network, subnets=role.prefixes, transport=transport)
        await intent.interfaces.add_all(
            router.id, [each.id for each in await intent.subnets.list(network.id)]
        )
    await intent.groups.create(CLIENT.group)
    await intent.groups.create(SERVER.group, isolated=True)
    await _admit(intent, ALLOWED_PORT, CLIENT.group)


async def add_service(intent: Intent, number: int) -> None:
    """Put a service in front of one host's server. Raises IntentError."""
    spec = ServiceSpec(
        name=SERVICE.name(number),
        network=SERVICE.network,
        ports=(ServicePort(Protocol.TCP, SERVICE_PORT, ALLOWED_PORT),),
        addresses=SERVICE.addresses(number),
    )
    await intent.backends.add((await intent.services.create(spec)).id, SERVER.name(number))


async def lead_out(intent: Intent, network: str, like: RouterGateway) -> None:
    """Give the router a gateway on a network (PROJECT/NAME) like another router's. Raises IntentError."""
    await intent.gateways.set(ROUTER, network, snat=like.snat, hosts=like.hosts, v6=V6Egress.NAT66)
    await _admit(intent, PUBLIC_PORT, None)


async def publish(intent: Intent, network: str, host: str, number: int) -> None:
    """Publish a host's server at a free port of that host's addresses outside. Raises IntentError."""
    for published in random.sample(_PUBLISHED, _ATTEMPTS):
        with suppress(Taken):
            wanted = PortNumber(published, PUBLIC_PORT)
            await intent.published.publish(wanted, network=network, port=SERVER.name(number), host=host)
            return
    raise Taken(f"{_ATTEMPTS} port numbers from {_PUBLISHED.start} up are all published", "try again")


async def add_floating(intent: Intent, network: str, number: int) -> None:
    """Give one host's server a floating IP of each family that the network has. Raises IntentError."""
    subnets = (await load_external(intent.store, intent.project, network)).subnets
    for version in sorted({each.version for each in subnets}):
        await intent.floating.create(network, port=SERVER.name(number), version=version)


async def read_ways(intent: Intent, request: Request) -> ExternalAccess | None:
    """Return the test's egress and ingress; None if its router has no gateway. Raises IntentError."""
    gateway = (await intent.routers.get(ROUTER)).gateway
    if gateway is None:
        return None
    network, _ = await read_object(intent.store, Network, keys.network(gateway.network))
    external = await load_external(intent.store, (network or intent).project, gateway.network)
    routers = {
        version: each.gateway
        for version in VERSIONS
        for each in external.subnets
        if each.version == version and each.gateway and not ip_address(each.gateway).is_link_local
    }
    exits = {each.host: each for each, _ in await exits_of(intent.store, gateway.network)}
    entrances: dict[str, list[ExternalTarget]] = {}
    for published in await intent.published.list():
        if published.host in exits and published.host in request.ready:
            addresses = exits[published.host].addresses
            entrances[published.host] = [ExternalTarget(each.address, published.number) for each in addresses]
    for floating in await intent.floating.list():
        for host in request.ready:
            if floating.inside in SERVER.addresses(request.number(host)):
                entrances.setdefault(host, []).append(ExternalTarget(floating.address, PUBLIC_PORT))
    return ExternalAccess(gateway, external.network, routers, entrances)


async def leftovers(store: Store) -> list[str]:
    """Return the ids of tests that have ended, and may still have objects."""
    marked, running = await store.snapshots([keys.LEFTOVERS, keys.TESTS])
    ids = (key.removeprefix(keys.LEFTOVERS) for key in marked.items)
    return [id for id in ids if is_id(id) and keys.connectivity_test(id) not in running.items]


async def remove_leftovers(store: Store) -> None:
    """Remove the objects of all tests that have ended; several callers may. Raises IntentError."""
    for id in await leftovers(store):
        intent = Intent(store, project=project_of(id))
        # An agent may still be plugging an endpoint in.
        retry = Retry(first_s=0.05, last_s=0.2)
        for _ in range(_ATTEMPTS):
            with suppress(InUse, NotFound):
                await _empty(intent)
                break
            await retry.pause()
        else:
            problem = f"project {intent.project!r} of a connectivity test is in use"
            raise IntentError(problem, "delete the objects that were added to it")
        await store.commit([], [Delete(keys.leftover(id))])


async def _empty(intent: Intent) -> None:
    await intent.published.unpublish_all([each.id for each in await intent.published.list()])
    await _each(intent.floating.delete(each.id) for each in await intent.floating.list())
    await _each(intent.services.delete(each.id) for each in await intent.services.list())
    await intent.ports.delete_all(await intent.ports.list())
    await _each(intent.routers.delete(each.id, cascade=True) for each in await intent.routers.list())
    await _each(intent.networks.delete(each.id, cascade=True) for each in await intent.networks.list())
    # A rule of the servers refers to the clients.
    await _each(intent.groups.delete(each.id) for each in reversed(await intent.groups.list()))


async def _each(deletions: Iterable[Awaitable[object]]) -> None:
    for deletion in deletions:
        with suppress(NotFound):
            await deletion


async def _admit(intent: Intent, port: int, group: str | None) -> None:
    await intent.rules.add(
        SERVER.group, Direction.INGRESS, protocol=Protocol.TCP, ports=(port, port), remote_group=group
    )
