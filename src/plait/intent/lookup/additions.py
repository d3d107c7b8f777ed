"""All that an operator has built on a network that an engine has created."""

from typing import NamedTuple

from plait.intent.lookup.router_checks import RouterState, read_router
from plait.model.entities import EngineSettings, Network, Subnet
from plait.model.routing.routers import RouterInterface
from plait.model.services import Service
from plait.store import keys
from plait.store.api import Compare, KeyAt, Store
from plait.store.reads import read_below, read_objects


class Additions(NamedTuple):
    """Each is a few words, like "a route of router 'core'". `unchanged` holds while the routers are as read.

    `ties` involve other objects, so no removal ends them unasked. `settings` could end with the network.
    """

    ties: list[str]
    settings: list[str]
    unchanged: list[Compare]


def own_router(network: Network) -> str:
    """Return the name of the router that exists for this network alone."""
    return f"docker-{network.id}"


async def routers_of(store: Store, network: Network) -> list[RouterState]:
    """Return the routers on a network, and its own one even if that is not on it."""
    interfaces = await read_below(store, RouterInterface, keys.router_on_network.prefix(network.id))
    claims = await store.get([keys.name("router", network.project, own_router(network))])
    ids = {interface.router for interface in interfaces} | {c.value.decode() for c in claims.items.values()}
    return [state for id in sorted(ids) if (state := await read_router(store, id))]


def routes_into(network: Network, state: RouterState) -> list[str]:
    """Return the destinations of a router's routes that have a next hop in a network."""
    return [
        route.destination
        for route in state.router.routes
        if any(via and via.network == network.id for via in map(state.interface_to, route.next_hops))
    ]


async def read_additions(store: Store, network: Network, given: EngineSettings) -> Additions:
    """`given`: the engine's own settings, which don't count."""
    ties, settings, unchanged = additions = Additions([], [], [])
    for state in await routers_of(store, network):
        router = state.router
        unchanged.append(KeyAt(keys.router(router.id), state.revision))
        if router.name == own_router(network):
            ties += _of_own_router(network, state)
            if router.import_targets or router.export_targets or router.multicast or not router.enabled:
                settings.append("a setting of its router")
        elif routes_into(network, state):
            ties.append(f"a route of router {router.name!r}")
        elif router.id not in given.routers:
            settings.append(f"router {router.name!r}")
    flags = {
        "its sharing": network.import_targets or network.export_targets,
        "its setting 'disabled'": not network.enabled,
        "its setting 'internal'": network.is_internal and "internal" not in given.options,
    }
    settings += (name for name, is_set in flags.items() if is_set)
    for subnet in await read_below(store, Subnet, keys.subnet.prefix(network.id)):
        if subnet.routes or subnet.dns or (subnet.pool and "pool" not in given.options):
            settings.append(f"a setting of subnet {subnet.prefix}")
    listed = (await store.snapshot(keys.service_on_network.prefix(network.id))).items
    for service in await read_objects(store, Service, [keys.service(k.rpartition("/")[2]) for k in listed]):
        if service.declared is None and not service.is_auxiliary:
            settings.append(f"service {service.name!r}")
    return additions


def _of_own_router(network: Network, state: RouterState) -> list[str]:
    has = {
        "a peering": state.asked,
        "a route": state.router.routes,
        "another network": any(interface.network != network.id for interface in state.interfaces),
    }
    return [f"{name} of its router" for name, is_there in has.items() if is_there]
