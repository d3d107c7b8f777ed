"""`plait network`."""

from collections.abc import Sequence

import click
from msgspec import UNSET

from plait.cli.complete import names_of
from plait.cli.declare import answers, examples
from plait.cli.lists import Listing, ListOf, Pages, list_options
from plait.cli.parameters import OneOf, replaces_lists, title_option
from plait.cli.rendering.output import Columns
from plait.cli.rendering.rows import NetworkRow, network_row
from plait.cli.rendering.table import Row
from plait.cli.session import Session, shared_options
from plait.intent import Intent
from plait.intent.lookup import listing
from plait.model.entities import Network, ReachMode, TransportChoice
from plait.model.segments import place_of
from plait.store.api import Reader

LIST = ListOf(
    NetworkRow,
    Columns(
        ("name", "id", "vni", "transport", "mtu", "subnets"),
        if_any=("external", "vlan", "other_segments"),
        wide=("internal", "reach", "enabled", "qos"),
        spare=("id", "transport", "vni"),
    ),
    filters={"address": ("subnets",)},
)
_PUBLIC_COLUMNS = Columns(("name", "subnets"))
TRANSPORTS = OneOf(TransportChoice)
REACH_MODES = OneOf(ReachMode)
_REACH_HELP = "Which of the network's endpoints a host knows: all, or only those that it looks up on demand."


@click.group()
def network() -> None:
    """Manage layer-2 networks.

    NETWORK is a name or an id.
    """


@network.command(
    epilog=examples(
        "plait network create web --subnet 10.0.0.0/24 --subnet fd00::/64",
        "plait network create wan --physical public --vlan 100 --subnet 203.0.113.0/24",
    )
)
@shared_options
@click.argument("name")
@click.option(
    "--subnet",
    "subnets",
    multiple=True,
    metavar="PREFIX",
    help="Also create a subnet with this prefix; repeatable.",
)
@click.option(
    "--transport",
    type=TRANSPORTS,
    default="vxlan",
    show_default=True,
    help="The tunnel protocol between hosts; 'direct' uses no tunnel where the hosts allow that.",
)
@click.option(
    "--mtu", type=int, metavar="BYTES", help="MTU of the endpoints [default: what all underlays allow]."
)
@click.option(
    "--vni",
    type=int,
    metavar="VNI",
    help="The network's VNI, which identifies it in tunnels [default: the next free one].",
)
@click.option(
    "--physical",
    "--external",
    "physical",
    metavar="PHYSICAL",
    help="Put the network on this physical network (see the agent's option bridge_mappings).",
)
@click.option(
    "--vlan",
    type=int,
    metavar="VLAN",
    help="The VLAN on the physical network, 1 to 4094 [default: untagged frames].",
)
@click.option(
    "--segment",
    "segments",
    multiple=True,
    metavar="PHYSICAL[/VLAN]",
    help="One of several segments, instead of --physical and --vlan; repeatable. A host uses the first "
    "segment to which it has an uplink.",
)
@click.option(
    "--internal",
    is_flag=True,
    help="Isolate the network: no router, no published port, and no DNS queries to other servers.",
)
@click.option("--reach", type=REACH_MODES, default="all", show_default=True, help=_REACH_HELP)
@title_option
@answers(NetworkRow)
@click.pass_obj
def create(
    session: Session,
    name: str,
    *,
    subnets: tuple[str, ...],
    transport: str,
    mtu: int | None,
    vni: int | None,
    physical: str | None,
    vlan: int | None,
    segments: tuple[str, ...],
    internal: bool,
    reach: str,
    title: str | None,
) -> None:
    """Create a network, with its subnets."""
    if segments and (physical, vlan) not in ((None, None), place_of(segments[0])):
        raise click.UsageError("--segment replaces --physical and --vlan: leave these out")

    async def work(intent: Intent) -> NetworkRow:
        first, tag = place_of(segments[0]) if segments else (physical, vlan)
        made = await intent.networks.create(
            name,
            subnets=subnets,
            transport=TransportChoice(transport),
            mtu_bytes=mtu,
            vni=vni,
            physical=first,
            vlan=tag,
            other_segments=segments[1:],
            is_internal=internal,
            reach=ReachMode(reach),
            title=title or "",
        )
        return await _row(intent, made)

    session.printer.name(session.run(work))


@network.command(
    name="list", epilog=examples("plait network list", "plait network list --all-projects --address 10.0.0.7")
)
@shared_options
@click.option(
    "--external", is_flag=True, help="List the external networks of all projects, which are public."
)
@list_options(LIST)
def list_(listed: Listing, external: bool) -> None:
    """List the project's networks. The table ends with the external networks of other projects."""

    async def work(store: Reader, project: str | None) -> list[NetworkRow]:
        prefixes: dict[str, list[str]] = {}
        for subnet in await listing.subnets(store, project):
            prefixes.setdefault(subnet.network, []).append(subnet.prefix)
        networks = await listing.networks(store, project)
        return [network_row(each, prefixes.get(each.id, [])) for each in networks]

    async def public(store: Reader, project: str | None) -> list[NetworkRow]:
        return await _rows(store, await listing.external_networks(store), project)

    async def foreign(store: Reader) -> tuple[NetworkRow, ...]:
        return tuple(row for row in await public(store, session.project) if row["project"] != session.project)

    session = listed.session
    if external:
        own = None if listed.all_projects else session.project
        listed.pages = Pages(
            lambda walk: walk.external_networks(), lambda intent, networks: _rows(intent.store, networks, own)
        )
        listed.read(public)
        return
    listed.pages = Pages(
        lambda walk: walk.by_name(Network), lambda intent, networks: _rows(intent.store, networks, None)
    )
    listed.read(work)
    if listed.is_plain_table:
        session.printer.section("external networks of other projects", session.read(foreign), _PUBLIC_COLUMNS)


@network.command(epilog=examples("plait network show web"))
@shared_options
@click.argument("network", shell_complete=names_of("network"))
@answers(NetworkRow)
@click.pass_obj
def show(session: Session, network: str) -> None:
    """Show one network. Name an external network of another project as PROJECT/NAME."""

    async def work(intent: Intent) -> NetworkRow:
        for each in await listing.external_networks(intent.store):
            if network in (each.id, f"{each.project}/{each.name}"):
                return (await _rows(intent.store, [each], intent.project))[0]
        return await _row(intent, await intent.networks.get(network))

    session.printer.show(session.run(work))


async def _lists(intent: Intent, ref: str) -> Row:
    row = await _row(intent, await intent.networks.get(ref))
    return {**row, "other_segments": None}


@replaces_lists(_lists)
@network.command(name="set", epilog=examples("plait network set web --mtu 1400 --title 'Web tier'"))
@shared_options
@click.argument("network", shell_complete=names_of("network"))
@click.option("--name", metavar="NAME", help="New name.")
@click.option("--mtu", type=int, metavar="BYTES", help="New MTU of the endpoints.")
@click.option("--auto-mtu", is_flag=True, help="Use the MTU that all underlays allow.")
@click.option("--transport", type=TRANSPORTS, help="New transport between hosts.")
@click.option(
    "--import-target",
    "imports",
    multiple=True,
    metavar="TARGET",
    help="Also import routes with this BGP route target, such as 65000:5000; repeatable. '' imports "
    "only the network's own target.",
)
@click.option(
    "--export-target",
    "exports",
    multiple=True,
    metavar="TARGET",
    help="Announce routes with this BGP route target; repeatable. '' uses the target that follows from "
    "the VNI.",
)
@click.option(
    "--segment",
    "segments",
    multiple=True,
    metavar="PHYSICAL[/VLAN]",
    help="A segment of the network: a physical network and its VLAN; repeatable.",
)
@click.option("--internal/--no-internal", default=None, help="Whether the network is isolated.")
@click.option("--reach", type=REACH_MODES, help=_REACH_HELP)
@click.option(
    "--enabled/--disabled", default=None, help="Forward or drop all packets of the network's ports."
)
@title_option
@answers(NetworkRow)
@click.pass_obj
def set_(
    session: Session,
    network: str,
    *,
    name: str | None,
    mtu: int | None,
    auto_mtu: bool,
    transport: str | None,
    imports: tuple[str, ...],
    exports: tuple[str, ...],
    segments: tuple[str, ...],
    internal: bool | None,
    reach: str | None,
    enabled: bool | None,
    title: str | None,
) -> None:
    """Change a network."""
    if mtu is not None and auto_mtu:
        raise click.UsageError("--mtu and --auto-mtu exclude each other")

    async def work(intent: Intent) -> NetworkRow:
        changed = await intent.networks.set(
            network,
            name=UNSET if name is None else name,
            mtu_bytes=None if auto_mtu else UNSET if mtu is None else mtu,
            transport=UNSET if transport is None else TransportChoice(transport),
            import_targets=tuple(filter(None, imports)) if imports else UNSET,
            export_targets=tuple(filter(None, exports)) if exports else UNSET,
            segments=segments or UNSET,
            is_internal=UNSET if internal is None else internal,
            reach=UNSET if reach is None else ReachMode(reach),
            enabled=UNSET if enabled is None else enabled,
            title=UNSET if title is None else title,
        )
        return await _row(intent, changed)

    session.printer.name(session.run(work))


@network.command(epilog=examples("plait network delete web --force"))
@shared_options
@click.argument("networks", metavar="NETWORK...", nargs=-1, required=True, shell_complete=names_of("network"))
@click.option("--force", is_flag=True, help="Also delete all its ports and subnets.")
@answers(list[NetworkRow])
@click.pass_obj
def delete(session: Session, networks: tuple[str, ...], force: bool) -> None:
    """Delete networks that are empty."""

    async def work(intent: Intent) -> list[NetworkRow]:
        found = [await intent.networks.get(each) for each in dict.fromkeys(networks)]
        rows = await _rows(intent.store, found, intent.project)
        for each in found:
            await intent.networks.delete(each.id, cascade=force)
        return rows

    session.printer.deleted("network", session.run(work))


async def _row(intent: Intent, network: Network) -> NetworkRow:
    return (await _rows(intent.store, [network], intent.project))[0]


async def _rows(store: Reader, networks: Sequence[Network], project: str | None) -> list[NetworkRow]:
    """Return rows in which the networks of other projects than `project` are named PROJECT/NAME."""
    prefixes = await listing.prefixes_of(store, networks)
    rows = [network_row(each, prefixes[each.id]) for each in networks]
    for row in rows:
        if project not in (None, row["project"]):
            row["name"] = f"{row['project']}/{row['name']}"
    return rows
