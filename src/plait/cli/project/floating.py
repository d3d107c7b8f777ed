"""`plait floating`."""

import click

from plait.cli.complete import names_of
from plait.cli.declare import answers, examples
from plait.cli.lists import Listing, ListOf, Pages, list_options
from plait.cli.rendering.output import Columns
from plait.cli.rendering.outside_rows import FloatingRow, floating_rows
from plait.cli.session import Session, shared_options
from plait.intent import Intent
from plait.model.external import FloatingAddress

LIST = ListOf(
    FloatingRow,
    Columns(("address", "network", "port", "inside", "name", "id"), wide=("mac", "qos")),
    filters={"network": ("network", "network_id"), "address": ("address", "inside"), "mac": ("mac",)},
)


@click.group()
def floating() -> None:
    """Manage floating IPs: external addresses that are mapped to one port each by 1:1 NAT.

    FLOATING is a name, an id or the address itself.
    """


@floating.command(epilog=examples("plait floating create --network wan --port web-1"))
@shared_options
@click.option(
    "--network",
    metavar="NETWORK",
    required=True,
    shell_complete=names_of("network"),
    help="The external network: name, PROJECT/NAME or id.",
)
@click.option("--address", metavar="ADDRESS", help="The address to allocate [default: the next free one].")
@click.option("--name", metavar="NAME", help="A name for the floating IP [default: the id].")
@click.option(
    "--port", metavar="PORT", shell_complete=names_of("port"), help="The port to assign the floating IP to."
)
@click.option(
    "--inside",
    metavar="ADDRESS",
    help="The port's address to map it to [default: its first one of the same IP version].",
)
@click.option("--v6", is_flag=True, help="Allocate an IPv6 address [default: IPv4].")
@answers(FloatingRow)
@click.pass_obj
def create(
    session: Session,
    network: str,
    *,
    address: str | None,
    name: str | None,
    port: str | None,
    inside: str | None,
    v6: bool,
) -> None:
    """Allocate a floating IP from an external network."""
    if inside is not None and port is None:
        raise click.UsageError("--inside belongs to a --port: name it too")

    async def work(intent: Intent) -> FloatingRow:
        made = await intent.floating.create(
            network, address=address, name=name, port=port, inside=inside, version=6 if v6 else None
        )
        return (await floating_rows(intent, [made]))[0]

    session.printer.name(session.run(work), of="address")


@floating.command(epilog=examples("plait floating assign 203.0.113.20 web-2"))
@shared_options
@click.argument("floating", shell_complete=names_of("floating"))
@click.argument("port", shell_complete=names_of("port"))
@click.option(
    "--inside",
    metavar="ADDRESS",
    help="The port's address to map it to [default: its first one of the same IP version].",
)
@answers(FloatingRow)
@click.pass_obj
def assign(session: Session, floating: str, port: str, inside: str | None) -> None:
    """Assign a floating IP to PORT, for inbound and outbound traffic."""

    async def work(intent: Intent) -> FloatingRow:
        after = await intent.floating.assign(floating, port, inside=inside)
        return (await floating_rows(intent, [after]))[0]

    session.printer.name(session.run(work), of="address")


@floating.command(epilog=examples("plait floating release 203.0.113.20"))
@shared_options
@click.argument("floating", shell_complete=names_of("floating"))
@answers(FloatingRow)
@click.pass_obj
def release(session: Session, floating: str) -> None:
    """Detach a floating IP from its port. The project keeps the address."""

    async def work(intent: Intent) -> FloatingRow:
        return (await floating_rows(intent, [await intent.floating.release(floating)]))[0]

    session.printer.name(session.run(work), of="address")


@floating.command(name="list", epilog=examples("plait floating list", "plait floating list --filter port="))
@shared_options
@list_options(LIST)
def list_(listed: Listing) -> None:
    """List the project's floating IPs."""

    async def work(intent: Intent) -> list[FloatingRow]:
        return await floating_rows(intent, await intent.floating.list())

    listed.pages = Pages(lambda walk: walk.by_name(FloatingAddress), floating_rows)
    listed.run(work)


@floating.command(epilog=examples("plait floating show 203.0.113.20"))
@shared_options
@click.argument("floating", shell_complete=names_of("floating"))
@answers(FloatingRow)
@click.pass_obj
def show(session: Session, floating: str) -> None:
    """Show one floating IP."""

    async def work(intent: Intent) -> FloatingRow:
        return (await floating_rows(intent, [await intent.floating.get(floating)]))[0]

    session.printer.show(session.run(work))


@floating.command(epilog=examples("plait floating delete 203.0.113.20"))
@shared_options
@click.argument(
    "floating", metavar="FLOATING...", nargs=-1, required=True, shell_complete=names_of("floating")
)
@answers(list[FloatingRow])
@click.pass_obj
def delete(session: Session, floating: tuple[str, ...]) -> None:
    """Delete floating IPs, even if they are assigned to a port."""

    async def work(intent: Intent) -> list[FloatingRow]:
        found = [await intent.floating.get(each) for each in dict.fromkeys(floating)]
        return await floating_rows(intent, [await intent.floating.delete(each.id) for each in found])

    session.printer.deleted("floating IP", session.run(work), of="address")
