"""`plait network`."""

from collections.abc import Sequence
from typing import TypedDict

import click

from plait.fields.networks import NetworkFields, NetworkRow, network_row
from plait.intent import Intent
from plait.intent.errors import some
from plait.intent.lookup import listing
from plait.model.entities import Network, Subnet
from plait.model.networks.segments import place_of
from plait.operations.lists import Listing, ListOf, list_options
from plait.operations.objects import Collection, Settings, create_flags, replaces_lists, set_flags
from plait.operations.operation import Context, Operations, UsageError
from plait.operations.results import Columns, Result, Row, Table, detailed, tabulated, without
from plait.store import keys
from plait.store.reads import read_below

LIST = ListOf(
    NetworkRow,
    Columns(
        ("name", "id", "vni", "transport", "mtu", "subnets"),
        if_any=("capped_mtu", "external", "vlan", "other_segments"),
        wide=("internal", "reach", "enabled", "qos"),
        if_off=("enabled",),
        spare=("id", "transport", "vni"),
    ),
    filters={"address": ("subnets",)},
)
_PUBLIC_COLUMNS = Columns(("name", "subnets"))


async def _rows(intent: Intent, networks: Sequence[Network], *, is_of_all: bool = False) -> list[NetworkRow]:
    """Return rows that name other projects' networks PROJECT/NAME, unless the list is of all projects."""
    prefixes = await listing.prefixes_of(intent.store, networks)
    capped: dict[str, int] = {}
    if any(each.mtu_bytes for each in networks):
        from plait.diagnose.mtus import capped_mtus  # Other listings start faster without it.

        capped = await capped_mtus(intent.store, networks)
    rows = [network_row(each, prefixes[each.id], capped_mtu=capped.get(each.id)) for each in networks]
    for row in rows:
        if row["project"] != intent.project and not is_of_all:
            row["name"] = f"{row['project']}/{row['name']}"
    return rows


network = Operations("network", "Manage layer-2 networks.", "NETWORK is a name or an id.")
NETWORKS = Collection(network, Network, lambda intent: intent.networks, _rows, NetworkRow)


@network.operation(
    "create",
    "plait network create web --subnet 10.0.0.0/24 --subnet fd00::/64",
    "plait network create wan --physical public --vlan 100 --subnet 203.0.113.0/24",
)
@click.argument("name")
@click.option(
    "--subnet",
    "subnets",
    multiple=True,
    metavar="PREFIX",
    help="Also create a subnet with this prefix; repeatable.",
)
@create_flags(NetworkFields, "transport mtu vni physical vlan segment vrf internal reach")
async def create(
    context: Context, name: str, subnets: tuple[str, ...], settings: Settings
) -> Result[NetworkRow]:
    """Create a network, with its subnets."""
    if segments := settings.pop("segments", ()):
        physical, vlan = place_of(segments[0])
        if (settings.get("physical"), settings.get("vlan")) not in ((None, None), (physical, vlan)):
            raise UsageError("--segment replaces --physical and --vlan", "leave these out")
        settings |= {"physical": physical, "vlan": vlan, "other_segments": segments[1:]}
    made = await context.intent.networks.create(name, subnets=subnets, **settings)
    return await NETWORKS.named(context, made)


@network.operation(
    "list",
    "plait network list",
    "plait network list --all-projects --address 10.0.0.7",
    only_reads_store=True,
)
@click.option(
    "--external", is_flag=True, help="List the external networks of all projects, which are public."
)
@list_options(LIST)
async def list_(listed: Listing, external: bool) -> Result[list[NetworkRow]]:
    """List the project's networks. The table ends with the external networks of other projects."""
    intent = listed.context.intent

    async def rows(_: Intent, networks: Sequence[Network]) -> list[NetworkRow]:
        return await _rows(intent, networks, is_of_all=listed.all_projects)

    if external:
        return await listed.read(
            lambda store, _: listing.external_networks(store), lambda walk: walk.external_networks(), rows
        )
    result = await listed.read(listing.networks, lambda walk: walk.by_name(Network), rows)
    if not listed.is_plain_table:
        return result
    public = await rows(intent, await listing.external_networks(intent.store))
    foreign = [row for row in public if row["project"] != intent.project]
    return result.followed_by(Table(foreign, _PUBLIC_COLUMNS, "external networks of other projects"))


@network.operation("show", "plait network show web")
@NETWORKS.argument
async def show(context: Context, network: str) -> Result[NetworkRow]:
    """Show one network. Name an external network of another project as PROJECT/NAME."""
    for each in await listing.external_networks(context.store):
        if network in (each.id, f"{each.project}/{each.name}"):
            return detailed(await NETWORKS.row(context.intent, each))
    return detailed(await NETWORKS.read(context.intent, network))


async def _lists(intent: Intent, ref: str) -> Row:
    return without(await NETWORKS.read(intent, ref), "other_segments")


@replaces_lists(_lists)
@network.operation("set", "plait network set web --mtu 1400 --title 'Web tier'")
@NETWORKS.argument
@set_flags(NetworkFields, "mtu transport import-target export-target segment vrf internal reach enabled")
async def set_(context: Context, network: str, settings: Settings) -> Result[NetworkRow]:
    """Change a network."""
    from plait.intent.restrictions import NamedRestrictions
    from plait.model.routing.route_targets import excess_targets

    if "name" in settings:
        await NamedRestrictions(context.intent).before_network_rename(network, settings["name"])
    changed = await context.intent.networks.set(network, **settings)
    for warning in excess_targets(changed):
        context.warn(warning)
    return await NETWORKS.named(context, changed)


@network.operation("share", "plait network share web --target 65000:100")
@NETWORKS.argument
@click.option(
    "--target",
    "targets",
    metavar="AS:NUMBER",
    multiple=True,
    required=True,
    help="The BGP route target that both sides import and export; repeatable. '*:100' imports that "
    "number of any AS, and exports it with the cluster's.",
)
async def share(context: Context, network: str, targets: tuple[str, ...]) -> Result[NetworkRow]:
    """Share a network with racks and other clusters, by the neighbors of 'plait bgp add'.

    The other side needs the same VNI and route target. Traffic with it is not encrypted.
    """
    from plait.model.routing.route_targets import excess_targets

    before = await context.intent.networks.get(network)
    shared = await context.intent.networks.share(network, targets)
    for warning in excess_targets(shared):
        context.warn(warning)
    former = sorted({*before.import_targets, *before.export_targets} - {*targets})
    if removed := [target for target in former if f"*:{target.rpartition(':')[2]}" not in targets]:
        context.warn(
            f"this removes {some('route target', removed)}: repeat --target for all that are to stay"
        )
    context.warn(
        f"traffic of {shared.name!r} with other sides is plain VXLAN (VNI {shared.vni}), not encrypted"
    )
    for subnet in await read_below(context.store, Subnet, keys.subnet.prefix(shared.id)):
        if subnet.pool is None and subnet.ipam is None and not subnet.is_autonomous:
            remedy = f"run 'plait subnet set {subnet.name} --pool FIRST-LAST'"
            context.warn(f"both sides may choose the same address of {subnet.prefix}: {remedy}")
    return await NETWORKS.named(context, shared)


@network.operation("unshare", "plait network unshare web")
@NETWORKS.argument
async def unshare(context: Context, network: str) -> Result[NetworkRow]:
    """Stop sharing a network: remove all its route targets, also a derived one."""
    closed = await context.intent.networks.share(network, ())
    for router in await listing.routers_on(context.store, closed.id):
        if router.speaks_bgp:
            context.warn(
                f"router {router.name!r} has route targets, and still routes to it across the border"
            )
    return await NETWORKS.named(context, closed)


class ForeignRow(TypedDict):
    """A machine of a rack or another cluster, with the addresses that BGP announces for it.

    An address that another machine has too is `in_use` if hosts send it to this one, or else `outranked`.
    """

    mac: str
    addresses: list[str]
    vtep: str
    in_use: list[str]
    outranked: list[str]


@network.operation("foreign", "plait network foreign web")
@NETWORKS.argument
async def foreign(context: Context, network: str) -> Result[list[ForeignRow]]:
    """List the machines of racks and other clusters in a shared network.

    If two machines have one address, it is IN USE at the one that gets its packets, and OUTRANKED at the
    other.
    """
    from plait.intent.lookup.network_view import border_reports, foreign_machines

    reports = await border_reports(context.store, (await context.intent.networks.get(network)).id)
    owners = {owner for report in reports for owner in report.owners}
    duplicates = {address for address, _ in owners}
    rows = [
        ForeignRow(
            mac=machine.mac,
            addresses=[*machine.ips],
            vtep=machine.vtep,
            in_use=[ip for ip in machine.ips if (ip, machine.mac) in owners],
            outranked=[ip for ip in machine.ips if ip in duplicates and (ip, machine.mac) not in owners],
        )
        for machine in foreign_machines(reports)
    ]
    return tabulated(rows, Columns(("mac", "addresses", "vtep"), if_any=("in_use", "outranked")), of="mac")


NETWORKS.plain_delete(
    "Delete networks that are empty.",
    "plait network delete web --force",
    force="Also delete all its ports and subnets.",
)
