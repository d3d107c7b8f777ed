"""`plait router`, with a router's gateway, interfaces, static routes and peerings."""

from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import TypedDict

import click

from plait.fields.routers import (
    GatewayRow,
    InterfaceRow,
    ListedRouter,
    PeerRow,
    RouterDetails,
    RouterFields,
    RouteRow,
    RouterRow,
    interface_row,
    peer_row,
    route_row,
    router_row,
)
from plait.fields.table import NamedRow
from plait.intent import Intent
from plait.intent.cluster.gateway_hosts import read_gateway_hosts
from plait.intent.lookup.names import network_names
from plait.intent.routing.peerings import PeeringState
from plait.model import checks, spelling
from plait.model.routing import host_uplink
from plait.model.routing.external import V6Egress
from plait.model.routing.routers import Router
from plait.operations.lists import Listing, ListOf, list_options, row_by_row
from plait.operations.objects import Collection, Settings, create_flags, replaces_lists, set_flags
from plait.operations.operation import Context, Operations, UsageError, names_of, object_option
from plait.operations.parameters import OneOf
from plait.operations.results import Block, Columns, Details, Result, Row, Table, without

PEERS = ListOf(
    PeerRow, Columns(("name", "state", "id")), filters={"state": ("state",)}, states=tuple(PeeringState)
)


def _in_short(row: ListedRouter) -> Row:
    """Return the row for a table: routes and the gateway by their targets."""
    gateway = row["gateway"]
    return {
        **row,
        "routes": [route["destination"] for route in row["routes"]],
        "gateway": None if gateway is None else gateway["network"],
    }


LIST = ListOf(
    ListedRouter,
    Columns(
        ("name", "id", "vni", "interfaces", "routes"),
        if_any=("gateway",),
        wide=("enabled", "multicast", "import_targets", "export_targets", "qos"),
        spare=("id", "vni"),
    ),
    filters={"address": ("interfaces",)},
    in_short=_in_short,
)
SECTIONS = (
    ("interfaces", ("address", "subnet", "network", "mac")),
    ("gateway", ("network", "snat", "v6", "v6_local", "hosts", "addresses")),
    ("routes", ("destination", "next_hops", "router")),
    ("peers", ("name", "state", "id")),
)


async def _rows(intent: Intent, routers: Sequence[Router]) -> list[RouterRow]:
    outside = await intent.gateways.networks(routers)
    return [router_row(each, outside) for each in routers]


router = Operations(
    "router", "Manage distributed routers, which run on every host.", "ROUTER is a name or an id."
)
ROUTERS = Collection(router, Router, lambda intent: intent.routers, _rows, RouterRow)


@router.operation("create", "plait router create main")
@click.argument("name")
@create_flags(RouterFields, "vni")
async def create(context: Context, name: str, settings: Settings) -> Result[RouterRow]:
    """Create a router. Attach it to subnets with 'plait router interface add'."""
    return await ROUTERS.named(context, await context.intent.routers.create(name, **settings))


@router.operation("list", "plait router list", only_reads_store=True)
@list_options(LIST)
async def list_(listed: Listing) -> Result[list[ListedRouter]]:
    """List the project's routers."""

    async def rows(intent: Intent, routers: Sequence[Router]) -> list[ListedRouter]:
        prefixes = await intent.interfaces.prefixes([each.id for each in routers])
        return [{**row, "interfaces": prefixes[row["id"]]} for row in await _rows(intent, routers)]

    return await listed.run(lambda intent: intent.routers.list(), lambda walk: walk.by_name(Router), rows)


@router.operation("show", "plait router show main")
@ROUTERS.argument
async def show(context: Context, router: str) -> Result[RouterDetails]:
    """Show one router with its interfaces, routes and peerings, and which gateway host is active."""
    intent = context.intent
    state = await intent.routers.state(router)
    peers = [peer_row(each, intent.project) for each in await intent.peerings.list(state.router.id)]
    listed = await intent.networks.list()
    networks = {each.id: each.name for each in listed}
    names = {each["id"]: each["name"] for each in peers}
    hosts = (await read_gateway_hosts(intent.store, [state.router])).get(state.router.id, ())
    row: RouterDetails = {
        **await ROUTERS.row(intent, state.router),
        "interfaces": [interface_row(each, networks) for each in state.interfaces],
        "routes": [route_row(each, names) for each in state.router.routes],
        "peers": peers,
        "gateway_hosts": [{"host": name, "role": role, "problem": why or None} for name, role, why in hosts],
    }
    return Result(row, _text(row, {each.name: each.title for each in listed}))


def _text(row: Row, network_titles: Mapping[str, str]) -> Iterator[Block]:
    title = ("title",) if row["title"] else ()
    settings = [name for name in ("multicast", "import_targets", "export_targets") if row[name]]
    state = () if row["enabled"] else ("enabled",)
    yield Details({name: row[name] for name in ("name", *title, "id", "project", "vni", *state, *settings)})
    parts = {**row, "gateway": [row["gateway"]] if row["gateway"] else []}
    for section, columns in SECTIONS:
        rows = [{**each, "network_title": network_titles.get(each.get("network"))} for each in parts[section]]
        yield Table(rows, Columns(columns, if_any=("network_title",)), section)
        if section == "gateway" and row["gateway_hosts"]:
            yield Table(row["gateway_hosts"], Columns(("host", "role"), if_any=("problem",)), "gateway hosts")


async def _lists(intent: Intent, ref: str) -> Row:
    return without(await ROUTERS.read(intent, ref), "routes")


@replaces_lists(_lists)
@router.operation("set", "plait router set main --disabled")
@ROUTERS.argument
@set_flags(RouterFields, "import-target export-target enabled multicast")
async def set_(context: Context, router: str, settings: Settings) -> Result[RouterRow]:
    """Change a router."""
    from plait.model.routing.route_targets import excess_targets

    if not settings:
        raise UsageError("nothing to change", "give --name or another option")
    changed = await context.intent.routers.set(router, **settings)
    for warning in excess_targets(changed):
        context.warn(warning)
    return await ROUTERS.named(context, changed)


ROUTERS.plain_delete(
    "Delete routers that have no interfaces and no peerings.",
    "plait router delete main --force",
    force="Also delete its interfaces, routes and peerings.",
)


@router.operation(
    "set-gateway",
    "plait router set-gateway main wan",
    "plait router set-gateway main wan --via-host h1 --via-host h2",
)
@ROUTERS.argument
@click.argument("network", shell_complete=names_of("network"))
@click.option(
    "--no-snat",
    is_flag=True,
    help="Turn off SNAT for IPv4: gateway hosts route it unchanged. Without them, or with --v6 nat66, only "
    "floating IPs have egress.",
)
@click.option(
    "--v6",
    type=OneOf(V6Egress),
    help="Whether outgoing IPv6 is routed unchanged or translated by SNAT [default: translated from "
    "unique local addresses (fd…), routed from all others].",
)
@object_option(
    "--via-host",
    "via_hosts",
    of="host",
    multiple=True,
    help="A gateway host; repeatable. The first live one carries the traffic [default: each host sends "
    "its own].",
)
@click.option(
    "--address",
    "addresses",
    multiple=True,
    metavar="ADDRESS",
    help="With --via-host: the router's address on the external network; repeatable [default: free ones].",
)
@click.option("--mac", metavar="MAC", help="With --via-host: the router's MAC on the external network.")
@click.option("-y", "--yes", is_flag=True, help="Remove options and addresses without asking.")
async def set_gateway(
    context: Context,
    router: str,
    network: str,
    *,
    no_snat: bool,
    v6: str | None,
    via_hosts: tuple[str, ...],
    addresses: tuple[str, ...],
    mac: str | None,
    yes: bool,
) -> Result[RouterRow]:
    """Set a router's external gateway, for egress with SNAT.

    NETWORK is an external network: a name, PROJECT/NAME or an id. If the gateway is on it already, all of its
    options are replaced, and only with --via-host does it keep its addresses and its MAC. The command names
    what it removes, and asks first on a terminal.
    """
    before = await gateway_of(context.intent, router)
    way = None if v6 is None else V6Egress(v6)
    after = await context.intent.gateways.set(
        router,
        network,
        snat=not no_snat,
        v6=way,
        hosts=via_hosts,
        addresses=addresses,
        mac=mac,
        may_change=True,
    )
    if before is not None:
        losses = gateway_losses(
            before, no_snat=no_snat, v6=v6, via_hosts=via_hosts, addresses=addresses, mac=mac
        )
        if lost := ", ".join(losses):
            context.warn(f"router {after.name} no longer has {lost}: the new options replaced the old")
    return await ROUTERS.named(context, after)


async def gateway_of(intent: Intent, router: str) -> GatewayRow | None:
    """Return a router's gateway, if it has one. Raises NotFound."""
    found = await intent.routers.get(router)
    return router_row(found, await intent.gateways.networks([found]))["gateway"]


def gateway_losses(
    before: GatewayRow,
    *,
    no_snat: bool,
    v6: str | None,
    via_hosts: Sequence[str],
    addresses: Sequence[str],
    mac: str | None,
) -> Iterator[str]:
    """Yield the options and addresses that `set-gateway` with these options removes. Raises Invalid."""
    yield from (f"gateway host {each}" for each in before["hosts"] if each not in via_hosts)
    if addresses or not via_hosts:
        staying = {str(spelling.address(each)) for each in addresses}
        yield from (f"external address {each}" for each in before["addresses"] if each not in staying)
    if before["mac"] and (not via_hosts or checks.mac(mac or before["mac"]) != before["mac"]):
        yield f"MAC {before['mac']}"
    if not before["snat"] and not no_snat:
        yield "--no-snat"
    # Without --v6, unique local addresses leave differently than others do, except by the host uplink.
    is_uplink = before["network"] == f"{host_uplink.PROJECT}/{host_uplink.NAME}"
    if v6 is None and before["v6"] == before.get("v6_local") and not is_uplink:
        yield f"--v6 {before['v6']}"


@router.operation("unset-gateway", "plait router unset-gateway main")
@ROUTERS.argument
async def unset_gateway(context: Context, router: str) -> Result[RouterRow]:
    """Remove a router's external gateway.

    Floating IPs are kept, and work again once the router has a gateway.
    """
    return await ROUTERS.named(context, await context.intent.gateways.unset(router))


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


interface = router.part(
    "interface",
    "Manage a router's interfaces. The router is the gateway of their subnets, on every host.",
)


@interface.operation("add", "plait router interface add main --network web --network data")
@ROUTERS.argument
@click.argument("subnets", metavar="[SUBNET...]", nargs=-1, shell_complete=names_of("subnet"))
@object_option("--network", "networks", multiple=True, help="All subnets of a network; repeatable.")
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
    intent = context.intent
    names = {each.id: each.name for each in await intent.networks.list()}
    of_networks = [each.id for network in networks for each in await intent.subnets.list(network)]
    if (address, mac) != (None, None) and len(subnets) + len(of_networks) != 1:
        raise UsageError("--address and --mac are for one subnet", "name one")
    made = await intent.interfaces.add_all(router, (*subnets, *of_networks), address=address, mac=mac)
    rows = [interface_row(each, names) for each in made]
    return Result(rows[0] if len(rows) == 1 else rows, (row["subnet"] for row in rows), "subnet")


@interface.operation("remove", "plait router interface remove main 10.0.0.0/24")
@ROUTERS.argument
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


route = router.part("route", "Manage a router's static routes.")


@route.operation(
    "add",
    "plait router route add main 192.168.0.0/16 --next-hop 10.0.0.9",
    "plait router route add main 0.0.0.0/0 --via shared/edge",
)
@ROUTERS.argument
@click.argument("destination", metavar="PREFIX")
@click.option(
    "--next-hop",
    "next_hops",
    multiple=True,
    metavar="ADDRESS",
    help="A next hop in one of the router's subnets; repeatable. Several next hops share the load (ECMP).",
)
@object_option("--via", of="router", help="A peered router: name, PROJECT/NAME or id.")
async def add_route(
    context: Context, router: str, destination: str, next_hops: tuple[str, ...], via: str | None
) -> Result[RouterRoutes]:
    """Add a static route to next hops or to a peered router. 0.0.0.0/0 and ::/0 are default routes."""
    if (via is None) == (not next_hops):
        raise click.UsageError("a route needs either --next-hop or --via")
    made = await context.intent.routes.add(router, destination, next_hops=next_hops, via=via)
    return Result(await _routes(context.intent, made), [destination])


@route.operation("remove", "plait router route remove main 192.168.0.0/16")
@ROUTERS.argument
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


peer = router.part(
    "peer", "Manage peerings between routers, also across projects. Both sides must request a peering."
)


@peer.operation("add", "plait router peer add main shared/edge")
@ROUTERS.argument
@click.argument("peer", metavar="PEER", shell_complete=names_of("router"))
async def add_peer(context: Context, router: str, peer: str) -> Result[PeerRow]:
    """Request or accept a peering with the router PEER (name, PROJECT/NAME or id).

    Peered routers reach each other's subnets. Anything beyond those needs a static route.
    """
    row = peer_row(await context.intent.peerings.add(router, peer), context.project)
    return Result(row, [f"{row['name']} {row['state']}"])


@peer.operation("remove", "plait router peer remove main shared/edge")
@ROUTERS.argument
@click.argument("peer", metavar="PEER", shell_complete=names_of("router"))
async def remove_peer(context: Context, router: str, peer: str) -> Result[list[RemovedPeering]]:
    """End a peering, or withdraw the request for one."""
    other = await context.intent.peerings.remove(router, peer)
    row = RemovedPeering(name=f"of router {router} to router {peer}", peer_id=other.id)
    return Result([row], [f"peering {row['name']} deleted"], "peer_id")


@peer.operation("list", "plait router peer list main --state asked")
@ROUTERS.argument
@list_options(PEERS)
async def list_peers(listed: Listing, router: str) -> Result[list[PeerRow]]:
    """List a router's peerings, and the pending requests in both directions."""
    rows = row_by_row(partial(peer_row, project=listed.context.project))
    return await listed.run(lambda intent: intent.peerings.list(router), None, rows)
