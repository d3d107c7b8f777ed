"""`plait subnet`."""

from collections.abc import Sequence
from typing import Any

import click
from msgspec import UNSET

from plait.cli.complete import names_of
from plait.cli.declare import answers, examples
from plait.cli.lists import Listing, ListOf, Pages, list_options
from plait.cli.parameters import replaces_lists, title_option
from plait.cli.project.subnet_options import endpoint_settings, no_setting_options, setting_options
from plait.cli.rendering.output import Columns
from plait.cli.rendering.rows import SubnetRow, subnet_row
from plait.cli.session import Session, shared_options
from plait.intent import Intent
from plait.intent.lookup import listing
from plait.intent.networks.subnet_options import parse_pool
from plait.intent.networks.subnets import FIRST_ADDRESS
from plait.model.entities import Subnet
from plait.store.api import Reader

LIST = ListOf(
    SubnetRow,
    Columns(
        ("name", "prefix", "network", "gateway", "id"),
        if_any=("physical",),
        wide=("pool", "dhcp", "ipv6_mode", "dns", "domain"),
    ),
    filters={"address": ("prefix",)},
)

pool_option = click.option(
    "--pool",
    metavar="FIRST-LAST",
    help="An allocation pool: allocate addresses only from this range [default: the whole subnet].",
)


@click.group()
def subnet() -> None:
    """Manage subnets: the IP prefixes from which ports get their addresses.

    SUBNET is a name or an id.
    """


@subnet.command(
    epilog=examples("plait subnet create 10.0.1.0/24 --network web --name front --pool 10.0.1.10-10.0.1.99")
)
@shared_options
@click.argument("prefix")
@click.option(
    "--network",
    metavar="NETWORK",
    required=True,
    shell_complete=names_of("network"),
    help="The subnet's network: name or id.",
)
@click.option("--name", metavar="NAME", help="A name for the subnet [default: the id].")
@click.option(
    "--gateway", metavar="ADDRESS", help="Gateway address; no port gets it [default: the first address]."
)
@click.option("--no-gateway", is_flag=True, help="Reserve no address for a gateway.")
@pool_option
@click.option(
    "--physical",
    metavar="PHYSICAL",
    help="In a network with several segments: limit the subnet to this one. External routers must route "
    "to it.",
)
@title_option
@setting_options
@answers(SubnetRow)
@click.pass_obj
def create(
    session: Session,
    /,
    prefix: str,
    network: str,
    name: str | None,
    gateway: str | None,
    no_gateway: bool,
    pool: str | None,
    physical: str | None,
    title: str | None,
    **options: Any,
) -> None:
    """Create a subnet, such as 10.0.0.0/24 or fd00::/64."""
    if gateway is not None and no_gateway:
        raise click.UsageError("--gateway and --no-gateway exclude each other")

    async def work(intent: Intent) -> SubnetRow:
        chosen = None if no_gateway else FIRST_ADDRESS if gateway is None else gateway
        wanted = endpoint_settings(6 if ":" in prefix else 4, **options)
        made = await intent.subnets.create(
            network,
            prefix,
            name=name,
            gateway=chosen,
            pool=_pool(pool),
            physical=physical,
            title=title or "",
            **wanted,
        )
        return await _row(intent, made)

    session.printer.name(session.run(work))


@subnet.command(name="list", epilog=examples("plait subnet list --network web --sort prefix"))
@shared_options
@click.option(
    "--network", metavar="NETWORK", shell_complete=names_of("network"), help="Only subnets of this network."
)
@list_options(LIST)
def list_(listed: Listing, network: str | None) -> None:
    """List subnets."""

    async def work(store: Reader, project: str | None) -> list[SubnetRow]:
        names = {each.id: each.name for each in await listing.networks(store, project)}
        found = await listing.subnets(store, project, network=network)
        return [subnet_row(each, names) for each in found]

    listed.pages = Pages(lambda walk: walk.of_network(Subnet, network), _rows)
    listed.read(work)


@subnet.command(epilog=examples("plait subnet show front"))
@shared_options
@click.argument("subnet", shell_complete=names_of("subnet"))
@answers(SubnetRow)
@click.pass_obj
def show(session: Session, subnet: str) -> None:
    """Show one subnet."""

    async def work(intent: Intent) -> SubnetRow:
        return await _row(intent, await intent.subnets.get(subnet))

    session.printer.show(session.run(work))


async def _lists(intent: Intent, ref: str) -> SubnetRow:
    return await _row(intent, await intent.subnets.get(ref))


@replaces_lists(_lists)
@subnet.command(name="set", epilog=examples("plait subnet set front --dns 192.0.2.53 --domain example.org"))
@shared_options
@click.argument("subnet", shell_complete=names_of("subnet"))
@click.option("--name", metavar="NAME", help="New name.")
@click.option("--prefix", metavar="PREFIX", help="Wider prefix that contains the present one.")
@click.option("--gateway", metavar="ADDRESS", help="New gateway address; no port may have it.")
@click.option("--no-gateway", is_flag=True, help="Reserve no address for a gateway.")
@pool_option
@click.option("--no-pool", is_flag=True, help="Allocate addresses from the whole subnet.")
@title_option
@setting_options
@no_setting_options
@answers(SubnetRow)
@click.pass_obj
def set_(
    session: Session,
    /,
    subnet: str,
    name: str | None,
    prefix: str | None,
    gateway: str | None,
    no_gateway: bool,
    pool: str | None,
    no_pool: bool,
    title: str | None,
    **options: Any,
) -> None:
    """Change a subnet. A repeatable option replaces the whole list."""
    if gateway is not None and no_gateway:
        raise click.UsageError("--gateway and --no-gateway exclude each other")
    if pool is not None and no_pool:
        raise click.UsageError("--pool and --no-pool exclude each other")

    async def work(intent: Intent) -> SubnetRow:
        before = await intent.subnets.get(subnet)
        changed = await intent.subnets.set(
            before.id,
            name=UNSET if name is None else name,
            prefix=UNSET if prefix is None else prefix,
            gateway=None if no_gateway else UNSET if gateway is None else gateway,
            pool=None if no_pool else UNSET if pool is None else _pool(pool),
            title=UNSET if title is None else title,
            **endpoint_settings(before.version, **options),
        )
        return await _row(intent, changed)

    session.printer.name(session.run(work))


@subnet.command(epilog=examples("plait subnet delete front"))
@shared_options
@click.argument("subnets", metavar="SUBNET...", nargs=-1, required=True, shell_complete=names_of("subnet"))
@answers(list[SubnetRow])
@click.pass_obj
def delete(session: Session, subnets: tuple[str, ...]) -> None:
    """Delete subnets in which no port has an address."""

    async def work(intent: Intent) -> list[SubnetRow]:
        found = [await intent.subnets.get(each) for each in dict.fromkeys(subnets)]
        for each in found:
            await intent.subnets.delete(each.id)
        return await _rows(intent, found)

    session.printer.deleted("subnet", session.run(work))


def _pool(text: str | None) -> tuple[str, str] | None:
    """`FIRST-LAST`. Raises Invalid."""
    return None if text is None else parse_pool(text)


async def _row(intent: Intent, subnet: Subnet) -> SubnetRow:
    return (await _rows(intent, [subnet]))[0]


async def _rows(intent: Intent, subnets: Sequence[Subnet]) -> list[SubnetRow]:
    names = await listing.network_names(intent.store, subnets)
    return [subnet_row(each, names) for each in subnets]
