"""`plait router interface|route|peer`: a router's interfaces, static routes and peerings."""

from typing import TypedDict

import click

from plait.fields.routers import InterfaceRow, PeerRow, RouteRow, interface_row, peer_row, route_row
from plait.fields.table import NamedRow
from plait.intent import Intent
from plait.intent.lookup.names import network_names
from plait.intent.routing.peerings import PeeringState
from plait.model.routers import Router
from plait.operations.lists import Listing, ListOf, list_options
from plait.operations.operation import Context, Operations, names_of
from plait.operations.results import Columns, Result

PEERS = ListOf(
    PeerRow, Columns(("name", "state", "id")), filters={"state": ("state",)}, states=tuple(PeeringState)
)
_router_argument = click.argument("router", shell_complete=names_of("router"))


class RemovedInterface(InterfaceRow):
    """An interface that was removed; `name` describes it."""

    name: str


class RouterRoutes(NamedRow):
    """A router with all its static routes."""

    routes: list[RouteRow]


class RemovedPeering(TypedDict):
    """A peering that was removed; `name` describes it."""

    name: str
    peer_id: str


interface = Operations(
    "router interface",
    "Manage a router's interfaces. The router is the gateway of their subnets, on every host.",
)


@interface.operation("add", "plait router interface add main --network web --network data")
@_router_argument
@click.argument("subnets", metavar="[SUBNET...]", nargs=-1, shell_complete=names_of("subnet"))
@click.option(
    "--network",
    "networks",
    multiple=True,
    metavar="NETWORK",
    shell_complete=names_of("network"),
    help="All subnets of a network; repeatable.",
)
@click.option(
    "--address", metavar="ADDRESS", help="The router's address in the subnet [default: the subnet's gateway]."
)
@click.option("--mac", metavar="MAC", help="The router's MAC in the subnet [default: generated].")
async def add_interface(
    context: Context,
    router: str,
    subnets: tuple[str, ...],
    networks: tuple[str, ...],
    *,
    address: str | None,
    mac: str | None,
) -> Result[InterfaceRow | list[InterfaceRow]]:
    """Attach a router to subnets. A second router on a subnet needs an --address of its own."""
    if not subnets and not networks:
        raise click.UsageError("name a subnet, or --network NETWORK for all subnets of a network")
    if (address, mac) != (None, None) and (len(subnets) > 1 or networks):
        raise click.UsageError("--address and --mac are for one subnet: name one")
    intent = context.intent
    names = {each.id: each.name for each in await intent.networks.list()}
    of_networks = [each.id for network in networks for each in await intent.subnets.list(network)]
    made = await intent.interfaces.add_all(router, (*subnets, *of_networks), address=address, mac=mac)
    rows = [interface_row(each, names) for each in made]
    return Result(rows[0] if len(rows) == 1 else rows, (row["subnet"] for row in rows), "subnet")


@interface.operation("remove", "plait router interface remove main 10.0.0.0/24")
@_router_argument
@click.argument("subnets", metavar="SUBNET...", nargs=-1, required=True, shell_complete=names_of("subnet"))
async def remove_interface(
    context: Context, router: str, subnets: tuple[str, ...]
) -> Result[list[RemovedInterface]]:
    """Detach a router from subnets, given by name, id or prefix."""
    gone = [await context.intent.interfaces.remove(router, subnet) for subnet in subnets]
    called = await network_names(context.store, [each.network for each in gone], project=context.project)
    rows: list[RemovedInterface] = [
        {"name": f"{each.prefix} of router {router}", **interface_row(each, called)} for each in gone
    ]
    return Result(rows, (f"interface {row['name']} deleted" for row in rows), "subnet")


route = Operations("router route", "Manage a router's static routes.")


@route.operation(
    "add",
    "plait router route add main 192.168.0.0/16 --next-hop 10.0.0.9",
    "plait router route add main 0.0.0.0/0 --via shared/edge",
)
@_router_argument
@click.argument("destination", metavar="PREFIX")
@click.option(
    "--next-hop",
    "next_hops",
    multiple=True,
    metavar="ADDRESS",
    help="A next hop in one of the router's subnets; repeatable. Several next hops share the load (ECMP).",
)
@click.option(
    "--via",
    metavar="ROUTER",
    shell_complete=names_of("router"),
    help="A peered router: name, PROJECT/NAME or id.",
)
async def add_route(
    context: Context, router: str, destination: str, next_hops: tuple[str, ...], via: str | None
) -> Result[RouterRoutes]:
    """Add a static route to next hops or to a peered router. 0.0.0.0/0 and ::/0 are default routes."""
    if (via is None) == (not next_hops):
        raise click.UsageError("a route needs either --next-hop or --via")
    made = await context.intent.routes.add(router, destination, next_hops=next_hops, via=via)
    return Result(await _routes(context.intent, made), [destination])


@route.operation("remove", "plait router route remove main 192.168.0.0/16")
@_router_argument
@click.argument("destination", metavar="PREFIX")
async def remove_route(context: Context, router: str, destination: str) -> Result[RouterRoutes]:
    """Remove the route for a prefix."""
    row = await _routes(context.intent, await context.intent.routes.remove(router, destination))
    return Result(row, [f"route {destination} of router {row['name']} deleted"])


async def _routes(intent: Intent, router: Router) -> RouterRoutes:
    peers = await intent.peerings.list(router.id)
    called = {each.router.id: peer_row(each, intent.project)["name"] for each in peers}
    rows = [route_row(each, called) for each in router.routes]
    return {"name": router.name, "id": router.id, "routes": rows}


peer = Operations(
    "router peer", "Manage peerings between routers, also across projects. Both sides must request a peering."
)


@peer.operation("add", "plait router peer add main shared/edge")
@_router_argument
@click.argument("peer", metavar="PEER", shell_complete=names_of("router"))
async def add_peer(context: Context, router: str, peer: str) -> Result[PeerRow]:
    """Request or accept a peering with the router PEER (name, PROJECT/NAME or id).

    Peered routers reach each other's subnets. Anything beyond those needs a static route.
    """
    row = peer_row(await context.intent.peerings.add(router, peer), context.project)
    return Result(row, [f"{row['name']} {row['state']}"])


@peer.operation("remove", "plait router peer remove main shared/edge")
@_router_argument
@click.argument("peer", metavar="PEER", shell_complete=names_of("router"))
async def remove_peer(context: Context, router: str, peer: str) -> Result[list[RemovedPeering]]:
    """End a peering, or withdraw the request for one."""
    other = await context.intent.peerings.remove(router, peer)
    row = RemovedPeering(name=f"of router {router} to router {peer}", peer_id=other.id)
    return Result([row], [f"peering {row['name']} deleted"], "peer_id")


@peer.operation("list", "plait router peer list main --state asked")
@_router_argument
@list_options(PEERS)
async def list_peers(listed: Listing, router: str) -> Result[list[PeerRow]]:
    """List a router's peerings, and the pending requests in both directions."""

    async def work(intent: Intent) -> list[PeerRow]:
        return [peer_row(each, intent.project) for each in await intent.peerings.list(router)]

    return await listed.run(work)
