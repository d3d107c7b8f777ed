"""A network's egress by a router of its own, and the switch of the host uplink (`routing/host_uplink.py`).

Each function asks for a state, so that several hosts may call it at once, and repeat it after a crash.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial

from plait.intent.errors import IntentError, InUse, NotFound, Taken, some
from plait.intent.intent import Intent
from plait.intent.lookup import names
from plait.intent.lookup.additions import own_router as own_router
from plait.intent.lookup.listing import routers_on
from plait.intent.lookup.physical_networks import find_host_uplink
from plait.model.entities import Network, Port
from plait.model.routing import host_uplink
from plait.model.routing.external import Publication
from plait.model.routing.routers import Router, RouterInterface
from plait.store import keys
from plait.store.api import Store
from plait.store.reads import decode_all, read_below, read_objects


async def connect(intent: Intent, network: Network, *, router: str | None, external: str | None) -> None:
    """Put a router on all subnets of a network, and give it a gateway to `external` (an id), if one is given.

    `router` None: the network's own, which is created if need be. Raises IntentError, Invalid.
    """
    name = router or own_router(network)
    if router is None:
        await _unless_done(partial(_exists, intent, name), partial(intent.routers.create, name))
    id = (await intent.routers.get(name)).id

    async def is_on(subnet: str) -> bool:
        return any(each.subnet == subnet for each in (await intent.routers.state(id)).interfaces)

    async def has_gateway() -> bool:
        gateway = (await intent.routers.get(id)).gateway
        return gateway is not None and gateway.network == external

    for subnet in await intent.subnets.list(network.id):
        await _unless_done(partial(is_on, subnet.id), partial(intent.interfaces.add, id, subnet.id))
    if external is not None:
        called = (await names.network_names(intent.store, [external], project=intent.project))[external]
        await _unless_done(has_gateway, partial(intent.gateways.set, id, called))


async def disconnect(intent: Intent, network: Network, router: Router) -> None:
    """Take a router off a network, and delete it if it is the network's own. Raises IntentError."""
    with suppress(NotFound):
        for interface in (await intent.routers.state(router.id)).interfaces:
            if interface.network == network.id:
                await intent.interfaces.remove(router.id, interface.subnet)
        if router.name == own_router(network):
            await intent.routers.delete(router.id)


async def remove_own_router(intent: Intent, network: Network) -> None:
    """Delete the network's own router, also one without interfaces. Raises IntentError."""
    with suppress(NotFound):
        await disconnect(intent, network, await intent.routers.get(own_router(network)))


# -- the host uplink


async def enable_host_uplink(store: Store) -> Network:
    """Create the host uplink, if the cluster has none. No existing network gets egress by that.

    Raises Taken if another network has its name.
    """
    create = partial(
        Intent(store, project=host_uplink.PROJECT).networks.create,
        host_uplink.NAME,
        subnets=tuple(host_uplink.SUBNETS.values()),
        physical=host_uplink.PHYSICAL,
        is_host_routed=True,
    )
    try:
        return await find_host_uplink(store) or await create()
    except Taken:
        if (found := await find_host_uplink(store)) is None:
            raise
        return found


async def disable_host_uplink(store: Store) -> None:
    """Delete the host uplink, and all gateways to it. Raises InUse while ports are published there."""
    uplink = await find_host_uplink(store)
    if uplink is None:
        return
    _refuse_published(
        await read_below(store, Publication, keys.publication_on_network.prefix(uplink.id)), "the host uplink"
    )
    for router in await routers_to(store, uplink):
        intent = Intent(store, project=router.project)
        await intent.gateways.unset(router.id)
        for network in await networks_of(store, router):
            if router.name == own_router(network):
                await disconnect(intent, network, router)
    await Intent(store, project=uplink.project).networks.delete(uplink.id, cascade=True)


async def route_engines_networks(store: Store, uplink: Network, *, is_host_routed: bool) -> None:
    """Set `is_host_routed` of the networks of Docker and podman in all projects, and of future ones."""
    await Intent(store, project=uplink.project).networks.set(uplink.id, is_host_routed=is_host_routed)
    items = (await store.snapshot(keys.NETWORKS)).items
    for each in decode_all(Network, {key: item for key, item in items.items() if key.endswith("/info")}):
        ports = await read_below(store, Port, keys.port.prefix(each.id))
        if any(port.workload for port in ports) or (await store.snapshot(keys.docked.prefix(each.id))).items:
            with suppress(NotFound):
                await Intent(store, project=each.project).networks.set(each.id, is_host_routed=is_host_routed)


async def refuse_unconnectable(store: Store, network: Network, uplink: Network | None) -> None:
    """Raises IntentError if a network can't get egress by the host uplink through its own router."""
    if network.physical is not None:
        raise IntentError(f"network {network.name!r} is external itself", "leave it out")
    if network.is_internal:
        raise IntentError(f"network {network.name!r} is internal", "leave it out")
    for router in await routers_on(store, network.id):
        if router.gateway is not None and (uplink is None or router.gateway.network != uplink.id):
            raise IntentError(
                f"network {network.name!r} has egress already, by router {router.name!r}",
                f"run 'plait router unset-gateway {router.name}' first",
            )
        if router.name != own_router(network):
            raise IntentError(
                f"network {network.name!r} is on router {router.name!r}, which may join other networks",
                f"'plait router set-gateway {router.name} {host_uplink.NAME}' gives all of them egress",
            )


async def leave_host_uplink(intent: Intent, network: Network, uplink: Network) -> None:
    """Isolate a network from the host uplink. Raises InUse while it has published ports, IntentError."""
    services = {each.id for each in await intent.services.list(network=network.id)}
    published = await read_below(intent.store, Publication, keys.publication_on_network.prefix(uplink.id))
    own = [each for each in published if each.port_network == network.id or each.service in services]
    _refuse_published(own, f"network {network.name!r}")
    for router in await routers_on(intent.store, network.id):
        if router.gateway is None or router.gateway.network != uplink.id:
            continue
        if router.name != own_router(network):
            raise IntentError(
                f"network {network.name!r} has egress by router {router.name!r}, which may join others",
                f"'plait router unset-gateway {router.name}' isolates all of them",
            )
        await disconnect(intent, network, router)


async def routers_to(store: Store, external: Network) -> list[Router]:
    """Return the routers of all projects that have a gateway to an external network."""
    prefix = keys.gateway.prefix(external.id)
    ids = [key.removeprefix(prefix) for key in (await store.snapshot(prefix)).items]
    return await read_objects(store, Router, map(keys.router, ids))


async def networks_of(store: Store, router: Router) -> list[Network]:
    """Return the networks on which a router has an interface."""
    interfaces = await read_below(store, RouterInterface, keys.router_interface.prefix(router.id))
    return await read_objects(store, Network, sorted(keys.network(each.network) for each in interfaces))


def _refuse_published(published: Sequence[Publication], owner: str) -> None:
    if published:
        ports = sorted(f"{each.public_number}/{each.protocol}" for each in published)
        raise InUse(
            f"{owner} has {some('published port', ports)}",
            "stop their containers first, or run 'plait unpublish'",
        )


async def _exists(intent: Intent, router: str) -> bool:
    try:
        await intent.routers.get(router)
    except NotFound:
        return False
    return True


async def _unless_done(is_done: Callable[[], Awaitable[bool]], do: Callable[[], Awaitable[object]]) -> None:
    """Make a change; it is no error if another host has made it first."""
    if await is_done():
        return
    try:
        await do()
    except Taken:
        if not await is_done():
            raise
