"""`plait router`. Its interfaces, routes and peerings are in `router_parts.py`."""

from collections.abc import Iterator, Sequence

import click

from plait.fields.routers import (
    ListedRouter,
    RouterDetails,
    RouterFields,
    RouterRow,
    interface_row,
    peer_row,
    route_row,
    router_row,
)
from plait.intent import Intent
from plait.model.external import V6Way
from plait.model.routers import Router
from plait.operations.lists import Listing, ListOf, Pages, list_options
from plait.operations.objects import Collection, Settings, create_flags, replaces_lists, set_flags
from plait.operations.operation import Context, Operations, names_of
from plait.operations.parameters import OneOf
from plait.operations.project import router_parts
from plait.operations.results import Block, Columns, Details, Result, Row, Table, without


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
        wide=("enabled", "multicast", "import_targets", "export_targets"),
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
for part in (router_parts.interface, router_parts.route, router_parts.peer):
    router.add_command(part)


@router.operation("create", "plait router create main")
@click.argument("name")
@create_flags(RouterFields, "vni")
async def create(context: Context, name: str, settings: Settings) -> Result[RouterRow]:
    """Create a router. Attach it to subnets with 'plait router interface add'."""
    return await ROUTERS.named(context, await context.intent.routers.create(name, **settings))


@router.operation("list", "plait router list")
@list_options(LIST)
async def list_(listed: Listing) -> Result[list[ListedRouter]]:
    """List the project's routers."""

    async def rows(intent: Intent, routers: Sequence[Router]) -> list[ListedRouter]:
        prefixes = await intent.interfaces.prefixes([each.id for each in routers])
        return [{**row, "interfaces": prefixes[row["id"]]} for row in await _rows(intent, routers)]

    async def work(intent: Intent) -> list[ListedRouter]:
        return await rows(intent, await intent.routers.list())

    listed.pages = Pages(lambda walk: walk.by_name(Router), rows)
    return await listed.run(work)


@router.operation("show", "plait router show main")
@ROUTERS.argument
async def show(context: Context, router: str) -> Result[RouterDetails]:
    """Show one router with its interfaces, routes and peerings."""
    intent = context.intent
    state = await intent.routers.state(router)
    peers = [peer_row(each, intent.project) for each in await intent.peerings.list(state.router.id)]
    networks = {each.id: each.name for each in await intent.networks.list()}
    names = {each["id"]: each["name"] for each in peers}
    row: RouterDetails = {
        **await ROUTERS.row(intent, state.router),
        "interfaces": [interface_row(each, networks) for each in state.interfaces],
        "routes": [route_row(each, names) for each in state.router.routes],
        "peers": peers,
    }
    return Result(row, _text(row))


def _text(row: Row) -> Iterator[Block]:
    settings = [name for name in ("multicast", "import_targets", "export_targets") if row[name]]
    state = () if row["enabled"] else ("enabled",)
    yield Details({name: row[name] for name in ("name", "id", "project", "vni", *state, *settings)})
    parts = {**row, "gateway": [row["gateway"]] if row["gateway"] else []}
    yield from (Table(parts[section], Columns(columns), section) for section, columns in SECTIONS)


async def _lists(intent: Intent, ref: str) -> Row:
    return without(await ROUTERS.read(intent, ref), "routes")


@replaces_lists(_lists)
@router.operation("set", "plait router set main --disabled")
@ROUTERS.argument
@set_flags(RouterFields, "import-target export-target enabled multicast")
async def set_(context: Context, router: str, settings: Settings) -> Result[RouterRow]:
    """Change a router."""
    if not settings:
        raise click.UsageError("nothing to change: give --name or another option")
    return await ROUTERS.named(context, await context.intent.routers.set(router, **settings))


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
    "--no-snat", is_flag=True, help="Turn off SNAT for IPv4: only endpoints with a floating IP have egress."
)
@click.option(
    "--v6",
    type=OneOf(V6Way),
    help="Whether outgoing IPv6 is routed unchanged or translated by SNAT [default: translated from "
    "unique local addresses (fd…), routed from all others].",
)
@click.option(
    "--via-host",
    "via_hosts",
    multiple=True,
    metavar="HOST",
    shell_complete=names_of("host"),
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
) -> Result[RouterRow]:
    """Set a router's external gateway, for egress with SNAT.

    NETWORK is an external network: a name, PROJECT/NAME or an id.
    """
    way = None if v6 is None else V6Way(v6)
    after = await context.intent.gateways.set(
        router, network, snat=not no_snat, v6=way, hosts=via_hosts, addresses=addresses, mac=mac
    )
    return await ROUTERS.named(context, after)


@router.operation("unset-gateway", "plait router unset-gateway main")
@ROUTERS.argument
async def unset_gateway(context: Context, router: str) -> Result[RouterRow]:
    """Remove a router's external gateway.

    Floating IPs are kept, and work again once the router has a gateway.
    """
    return await ROUTERS.named(context, await context.intent.gateways.unset(router))
