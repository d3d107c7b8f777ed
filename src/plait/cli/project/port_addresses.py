"""`plait port address`: more addresses of a port."""

import click

from plait.cli.complete import names_of
from plait.cli.declare import answers, examples
from plait.cli.rendering.rows import NamedRow
from plait.cli.session import Session, shared_options
from plait.intent import Intent


class PortAddresses(NamedRow):
    """A port with all its addresses, the newest last."""

    addresses: list[str]


@click.group()
def address() -> None:
    """Add or remove single addresses of a port."""


@address.command(
    epilog=examples("plait port address add web-1 10.0.0.50", "plait port address add web-1 --subnet front")
)
@shared_options
@click.argument("port", shell_complete=names_of("port"))
@click.argument("address", required=False)
@click.option(
    "--subnet",
    metavar="SUBNET",
    shell_complete=names_of("subnet"),
    help="Allocate the next free address of this subnet (name, id or prefix).",
)
@answers(PortAddresses)
@click.pass_obj
def add(session: Session, port: str, address: str | None, subnet: str | None) -> None:
    """Add an address to a port: ADDRESS, or a free one from --subnet."""
    if (address is None) == (subnet is None):
        raise click.UsageError("name either an ADDRESS or a --subnet")

    async def work(intent: Intent) -> PortAddresses:
        after = await intent.secondary_addresses.add(port, address=address, subnet=subnet)
        return {"name": after.name, "id": after.id, "addresses": list(after.ips)}

    row = session.run(work)
    session.printer.answer(row, [row["addresses"][-1]])


@address.command(epilog=examples("plait port address remove web-1 10.0.0.50"))
@shared_options
@click.argument("port", shell_complete=names_of("port"))
@click.argument("address")
@answers(PortAddresses)
@click.pass_obj
def remove(session: Session, port: str, address: str) -> None:
    """Remove an address from a port."""

    async def work(intent: Intent) -> PortAddresses:
        after = await intent.secondary_addresses.remove(port, address)
        return {"name": after.name, "id": after.id, "addresses": list(after.ips)}

    session.printer.show(session.run(work))
