"""`plait router`, except interfaces, routes and peerings, which are in `router_ways.py`."""

from collections.abc import Sequence

import click
from msgspec import UNSET

from plait.cli.complete import names_of
from plait.cli.declare import answers, examples
from plait.cli.lists import Listing, ListOf, Pages, list_options
from plait.cli.parameters import replaces_lists, title_option
from plait.cli.project.router_gateway import set_gateway, unset_gateway
from plait.cli.project.router_ways import interface, peer, route
from plait.cli.rendering.output import Columns
from plait.cli.rendering.router_rows import (
    ListedRouter,
    RouterDetails,
    RouterRow,
    in_short,
    interface_row,
    peer_row,
    route_row,
    router_row,
)
from plait.cli.rendering.rows import Row
from plait.cli.session import Session, shared_options
from plait.intent import Intent
from plait.model.routers import Router

LIST = ListOf(
    ListedRouter,
    Columns(
        ("name", "id", "vni", "interfaces", "routes"),
        if_any=("gateway",),
        wide=("enabled", "multicast", "import_targets", "export_targets"),
        spare=("id", "vni"),
    ),
    filters={"address": ("interfaces",)},
    in_short=in_short,
)
SECTIONS = (
    ("interfaces", ("address", "subnet", "network", "mac")),
    ("gateway", ("network", "snat", "v6", "v6_local", "hosts", "addresses")),
    ("routes", ("destination", "next_hops", "router")),
    ("peers", ("name", "state", "id")),
)


@click.group()
def router() -> None:
    """Manage distributed routers, which run on every host.

    ROUTER is a name or an id.
    """


router.add_command(interface)
router.add_command(route)
router.add_command(peer)
router.add_command(set_gateway)
router.add_command(unset_gateway)


@router.command(epilog=examples("plait router create main"))
@shared_options
@click.argument("name")
@click.option(
    "--vni",
    type=int,
    metavar="VNI",
    help="The router's VNI, which identifies it in tunnels [default: the next free one].",
)
@title_option
@answers(RouterRow)
@click.pass_obj
def create(session: Session, name: str, vni: int | None, title: str | None) -> None:
    """Create a router. Attach it to subnets with 'plait router interface add'."""

    async def work(intent: Intent) -> RouterRow:
        return router_row(await intent.routers.create(name, vni=vni, title=title or ""))

    session.printer.name(session.run(work))


@router.command(name="list", epilog=examples("plait router list"))
@shared_options
@list_options(LIST)
def list_(listed: Listing) -> None:
    """List the project's routers."""

    async def rows(intent: Intent, routers: Sequence[Router]) -> list[ListedRouter]:
        prefixes = await intent.interfaces.prefixes([each.id for each in routers])
        outside = await intent.gateways.networks(routers)
        return [{**router_row(each, outside), "interfaces": prefixes[each.id]} for each in routers]

    async def work(intent: Intent) -> list[ListedRouter]:
        return await rows(intent, await intent.routers.list())

    listed.pages = Pages(lambda walk: walk.by_name(Router), rows)
    listed.run(work)


@router.command(epilog=examples("plait router show main"))
@shared_options
@click.argument("router", shell_complete=names_of("router"))
@answers(RouterDetails)
@click.pass_obj
def show(session: Session, router: str) -> None:
    """Show one router with its interfaces, routes and peerings."""

    async def work(intent: Intent) -> RouterDetails:
        state = await intent.routers.state(router)
        peers = await intent.peerings.list(state.router.id)
        networks = {each.id: each.name for each in await intent.networks.list()}
        called = {each.router.id: peer_row(each, intent.project)["name"] for each in peers}
        return {
            **router_row(state.router, await intent.gateways.networks([state.router])),
            "interfaces": [interface_row(each, networks) for each in state.interfaces],
            "routes": [route_row(each, called) for each in state.router.routes],
            "peers": [peer_row(each, intent.project) for each in peers],
        }

    row: Row = dict(session.run(work))
    if session.is_json:
        session.printer.data(row)
        return
    settings = [name for name in ("multicast", "import_targets", "export_targets") if row[name]]
    state = () if row["enabled"] else ("enabled",)
    shown = ("name", "id", "project", "vni", *state, *settings)
    session.printer.show({name: row[name] for name in shown})
    row["gateway"] = [row["gateway"]] if row["gateway"] else []
    for section, columns in SECTIONS:
        session.printer.section(section, row[section], Columns(columns))


async def _lists(intent: Intent, ref: str) -> Row:
    return {**router_row(await intent.routers.get(ref)), "routes": None}


@replaces_lists(_lists)
@router.command(name="set", epilog=examples("plait router set main --disabled"))
@shared_options
@click.argument("router", shell_complete=names_of("router"))
@click.option("--name", metavar="NAME", help="New name.")
@click.option(
    "--import-target",
    "imports",
    multiple=True,
    metavar="TARGET",
    help="Learn prefixes with this BGP route target, such as 65000:5000; repeatable, '' for none.",
)
@click.option(
    "--export-target",
    "exports",
    multiple=True,
    metavar="TARGET",
    help="Announce its endpoints with this BGP route target; repeatable, '' for none.",
)
@click.option("--enabled/--disabled", default=None, help="Turn routing on or off.")
@click.option(
    "--multicast/--no-multicast", default=None, help="Route multicast between its networks, or not."
)
@title_option
@answers(RouterRow)
@click.pass_obj
def set_(
    session: Session,
    router: str,
    *,
    name: str | None,
    imports: tuple[str, ...],
    exports: tuple[str, ...],
    enabled: bool | None,
    multicast: bool | None,
    title: str | None,
) -> None:
    """Change a router."""
    if not imports and not exports and all(each is None for each in (name, enabled, multicast, title)):
        raise click.UsageError("nothing to change: give --name or another option")

    async def work(intent: Intent) -> RouterRow:
        changed = await intent.routers.set(
            router,
            name=UNSET if name is None else name,
            import_targets=tuple(filter(None, imports)) if imports else UNSET,
            export_targets=tuple(filter(None, exports)) if exports else UNSET,
            enabled=UNSET if enabled is None else enabled,
            multicast=UNSET if multicast is None else multicast,
            title=UNSET if title is None else title,
        )
        return router_row(changed, await intent.gateways.networks([changed]))

    session.printer.name(session.run(work))


@router.command(epilog=examples("plait router delete main --force"))
@shared_options
@click.argument("routers", metavar="ROUTER...", nargs=-1, required=True, shell_complete=names_of("router"))
@click.option("--force", is_flag=True, help="Also delete its interfaces, routes and peerings.")
@answers(list[RouterRow])
@click.pass_obj
def delete(session: Session, routers: tuple[str, ...], force: bool) -> None:
    """Delete routers that have no interfaces and no peerings."""

    async def work(intent: Intent) -> list[RouterRow]:
        found = [await intent.routers.get(each) for each in dict.fromkeys(routers)]
        outside = await intent.gateways.networks(found)
        return [router_row(await intent.routers.delete(each.id, cascade=force), outside) for each in found]

    session.printer.deleted("router", session.run(work))
