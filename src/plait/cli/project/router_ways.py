"""`plait router interface|route|peer`: a router's interfaces, static routes and peerings."""

from typing import TypedDict

import click

from plait.cli.complete import names_of
from plait.cli.declare import answers, examples
from plait.cli.lists import Listing, ListOf, list_options
from plait.cli.rendering.output import Columns
from plait.cli.rendering.router_rows import (
    InterfaceRow,
    PeerRow,
    RouteRow,
    interface_row,
    peer_row,
    route_row,
)
from plait.cli.rendering.rows import NamedRow
from plait.cli.session import Session, shared_options
from plait.intent import Intent
from plait.intent.lookup.names import network_names
from plait.intent.routing.peerings import PeeringState
from plait.model.routers import Router

PEERS = ListOf(
    PeerRow, Columns(("name", "state", "id")), filters={"state": ("state",)}, states=tuple(PeeringState)
)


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


@click.group()
def interface() -> None:
    """Manage a router's interfaces. The router is the gateway of their subnets, on every host."""


@interface.command(
    name="add", epilog=examples("plait router interface add main --network web --network data")
)
@shared_options
@click.argument("router", shell_complete=names_of("router"))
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
@answers(InterfaceRow | list[InterfaceRow])
@click.pass_obj
def add_interface(
    session: Session,
    router: str,
    subnets: tuple[str, ...],
    networks: tuple[str, ...],
    *,
    address: str | None,
    mac: str | None,
) -> None:
    """Attach a router to subnets. A second router on a subnet needs an --address of its own."""
    if not subnets and not networks:
        raise click.UsageError("name a subnet, or --network NETWORK for all subnets of a network")
    if (address, mac) != (None, None) and (len(subnets) > 1 or networks):
        raise click.UsageError("--address and --mac are for one subnet: name one")

    async def work(intent: Intent) -> list[InterfaceRow]:
        names = {each.id: each.name for each in await intent.networks.list()}
        of_networks = [each.id for network in networks for each in await intent.subnets.list(network)]
        made = await intent.interfaces.add_all(router, (*subnets, *of_networks), address=address, mac=mac)
        return [interface_row(each, names) for each in made]

    rows = session.run(work)
    session.printer.answer(rows[0] if len(rows) == 1 else rows, (row["subnet"] for row in rows), of="subnet")


@interface.command(name="remove", epilog=examples("plait router interface remove main 10.0.0.0/24"))
@shared_options
@click.argument("router", shell_complete=names_of("router"))
@click.argument("subnets", metavar="SUBNET...", nargs=-1, required=True, shell_complete=names_of("subnet"))
@answers(list[RemovedInterface])
@click.pass_obj
def remove_interface(session: Session, router: str, subnets: tuple[str, ...]) -> None:
    """Detach a router from subnets, given by name, id or prefix."""

    async def work(intent: Intent) -> list[RemovedInterface]:
        gone = [await intent.interfaces.remove(router, subnet) for subnet in subnets]
        called = await network_names(intent.store, [each.network for each in gone], project=intent.project)
        return [{"name": f"{each.prefix} of router {router}", **interface_row(each, called)} for each in gone]

    rows = session.run(work)
    session.printer.answer(rows, (f"interface {row['name']} deleted" for row in rows), of="subnet")


@click.group()
def route() -> None:
    """Manage a router's static routes."""


@route.command(
    name="add",
    epilog=examples(
        "plait router route add main 192.168.0.0/16 --next-hop 10.0.0.9",
        "plait router route add main 0.0.0.0/0 --via shared/edge",
    ),
)
@shared_options
@click.argument("router", shell_complete=names_of("router"))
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
@answers(RouterRoutes)
@click.pass_obj
def add_route(
    session: Session, router: str, destination: str, next_hops: tuple[str, ...], via: str | None
) -> None:
    """Add a static route to next hops or to a peered router. 0.0.0.0/0 and ::/0 are default routes."""
    if (via is None) == (not next_hops):
        raise click.UsageError("a route needs either --next-hop or --via")

    async def work(intent: Intent) -> RouterRoutes:
        made = await intent.routes.add(router, destination, next_hops=next_hops, via=via)
        return await _routes(intent, made)

    row = session.run(work)
    session.printer.answer(row, [destination])


@route.command(name="remove", epilog=examples("plait router route remove main 192.168.0.0/16"))
@shared_options
@click.argument("router", shell_complete=names_of("router"))
@click.argument("destination", metavar="PREFIX")
@answers(RouterRoutes)
@click.pass_obj
def remove_route(session: Session, router: str, destination: str) -> None:
    """Remove the route for a prefix."""

    async def work(intent: Intent) -> RouterRoutes:
        return await _routes(intent, await intent.routes.remove(router, destination))

    row = session.run(work)
    session.printer.answer(row, [f"route {destination} of router {row['name']} deleted"])


async def _routes(intent: Intent, router: Router) -> RouterRoutes:
    peers = await intent.peerings.list(router.id)
    called = {each.router.id: peer_row(each, intent.project)["name"] for each in peers}
    rows = [route_row(each, called) for each in router.routes]
    return {"name": router.name, "id": router.id, "routes": rows}


@click.group()
def peer() -> None:
    """Manage peerings between routers, also across projects. Both sides must request a peering."""


@peer.command(name="add", epilog=examples("plait router peer add main shared/edge"))
@shared_options
@click.argument("router", shell_complete=names_of("router"))
@click.argument("peer", metavar="PEER", shell_complete=names_of("router"))
@answers(PeerRow)
@click.pass_obj
def add_peer(session: Session, router: str, peer: str) -> None:
    """Request or accept a peering with the router PEER (name, PROJECT/NAME or id).

    Peered routers reach each other's subnets. Anything beyond those needs a static route.
    """

    async def work(intent: Intent) -> PeerRow:
        return peer_row(await intent.peerings.add(router, peer), intent.project)

    row = session.run(work)
    session.printer.answer(row, [f"{row['name']} {row['state']}"])


@peer.command(name="remove", epilog=examples("plait router peer remove main shared/edge"))
@shared_options
@click.argument("router", shell_complete=names_of("router"))
@click.argument("peer", metavar="PEER", shell_complete=names_of("router"))
@answers(list[RemovedPeering])
@click.pass_obj
def remove_peer(session: Session, router: str, peer: str) -> None:
    """End a peering, or withdraw the request for one."""

    async def work(intent: Intent) -> RemovedPeering:
        other = await intent.peerings.remove(router, peer)
        return {"name": f"of router {router} to router {peer}", "peer_id": other.id}

    row = session.run(work)
    session.printer.answer([row], [f"peering {row['name']} deleted"], of="peer_id")


@peer.command(name="list", epilog=examples("plait router peer list main --state asked"))
@shared_options
@click.argument("router", shell_complete=names_of("router"))
@list_options(PEERS)
def list_peers(listed: Listing, router: str) -> None:
    """List a router's peerings, and the pending requests in both directions."""

    async def work(intent: Intent) -> list[PeerRow]:
        return [peer_row(each, intent.project) for each in await intent.peerings.list(router)]

    listed.run(work)
