"""`plait subnet`."""

from collections.abc import Sequence

import click

from plait.fields.subnets import SubnetFields, SubnetRow, subnet_row
from plait.intent import Intent
from plait.intent.lookup import listing
from plait.intent.ports.dhcp_options import parse_option
from plait.model.entities import Subnet
from plait.operations.lists import ListOf
from plait.operations.objects import Collection, Settings, create_flags, replaces_lists, set_flags
from plait.operations.operation import Context, Operations, object_option
from plait.operations.results import Columns, Result

LIST = ListOf(
    SubnetRow,
    Columns(
        ("name", "prefix", "network", "gateway", "id"),
        if_any=("physical",),
        wide=("pool", "dhcp", "ipv6_mode", "dns", "domain"),
    ),
    filters={"address": ("prefix",)},
)


async def _rows(intent: Intent, subnets: Sequence[Subnet]) -> list[SubnetRow]:
    names = await listing.network_names(intent.store, subnets)
    return [subnet_row(each, names) for each in subnets]


subnet = Operations(
    "subnet",
    "Manage subnets: the IP prefixes from which ports get their addresses.",
    "SUBNET is a name or an id.",
)
SUBNETS = Collection(subnet, Subnet, lambda intent: intent.subnets, _rows, SubnetRow)


@subnet.operation(
    "create", "plait subnet create 10.0.1.0/24 --network web --name front --pool 10.0.1.10-10.0.1.99"
)
@click.argument("prefix")
@object_option("--network", required=True, help="The subnet's network: name or id.")
@create_flags(SubnetFields, "name gateway gateway-port pool physical")
async def create(context: Context, prefix: str, network: str, settings: Settings) -> Result[SubnetRow]:
    """Create a subnet, such as 10.0.0.0/24 or fd00::/64."""
    _read_options(settings, 6 if ":" in prefix else 4)
    return await SUBNETS.named(context, await context.intent.subnets.create(network, prefix, **settings))


@replaces_lists(SUBNETS.read)
@subnet.operation("set", "plait subnet set front --dns 192.0.2.53 --domain example.org")
@SUBNETS.argument
@set_flags(
    SubnetFields,
    "prefix gateway gateway-port pool title dhcp ipv6-mode lease dns resolver ntp domain search route option "
    "no-dns no-ntp no-search no-routes no-options no-domain no-resolver",
)
async def set_(context: Context, subnet: str, settings: Settings) -> Result[SubnetRow]:
    """Change a subnet. A repeatable option replaces the whole list."""
    before = await context.intent.subnets.get(subnet)
    _read_options(settings, before.version)
    return await SUBNETS.named(context, await context.intent.subnets.set(before.id, **settings))


SUBNETS.plain_list(
    "List subnets.",
    LIST,
    "plait subnet list --network web --sort prefix",
    read=listing.subnets,
    network="Only subnets of this network.",
)
SUBNETS.plain_show("Show one subnet.", "plait subnet show front")
SUBNETS.plain_delete("Delete subnets in which no port has an address.", "plait subnet delete front")


def _read_options(settings: Settings, version: int) -> None:
    """Parse the DHCP options. `version` is the IP version of those that name none. Raises Invalid."""
    if texts := settings.get("dhcp_options"):
        settings["dhcp_options"] = tuple(parse_option(each, version=version) for each in texts)
