"""Takes routers off an engine's network, with the routes and peerings that depend on them.

Another host may take the same step first. Functions raise IntentError.
"""

from contextlib import suppress

from plait.intent.errors import NotFound
from plait.intent.lookup.additions import own_router, routers_of, routes_into
from plait.intent.lookup.router_checks import RouterState, read_router
from plait.intent.routing.routers import Routers
from plait.model.entities import Network


async def take_off(routers: Routers, network: Network, state: RouterState) -> None:
    """Remove a router's interfaces on a network. Its peerings stay."""
    for destination in routes_into(network, state):
        with suppress(NotFound):
            await routers.peerings.routes.remove(state.router.id, destination)
    for interface in state.interfaces:
        if interface.network == network.id:
            with suppress(NotFound):
                await routers.interfaces.remove(state.router.id, interface.subnet)


async def detach(routers: Routers, network: Network) -> None:
    """Delete a network's own router, and take all others off."""
    states = await routers_of(routers.store, network)
    for own in (state for state in states if state.router.name == own_router(network)):
        for peer in filter(None, [await read_router(routers.store, id) for id in sorted(own.asked)]):
            for route in peer.router.routes if peer.router.project == network.project else ():
                if route.router == own.router.id:
                    await routers.peerings.routes.remove(peer.router.id, route.destination)
        with suppress(NotFound):
            await routers.delete(own.router.id, cascade=True)
    for state in states:
        await take_off(routers, network, state)
