"""`plait floating`."""

import click

from plait.fields.outside import INSIDE_HELP, FloatingFields, FloatingRow, floating_rows
from plait.model.external import FloatingAddress
from plait.operations.lists import ListOf
from plait.operations.objects import Collection, Settings, create_flags
from plait.operations.operation import Context, Operations, names_of
from plait.operations.results import Columns, Result

LIST = ListOf(
    FloatingRow,
    Columns(("address", "network", "port", "inside", "name", "id"), wide=("mac", "qos")),
    filters={"network": ("network", "network_id"), "address": ("address", "inside"), "mac": ("mac",)},
)

floating = Operations(
    "floating",
    "Manage floating IPs: external addresses that are mapped to one port each by 1:1 NAT.",
    "FLOATING is a name, an id or the address itself.",
)
FLOATING = Collection(
    floating,
    FloatingAddress,
    lambda intent: intent.floating,
    floating_rows,
    FloatingRow,
    noun="floating IP",
    named_by="address",
)


@floating.operation("create", "plait floating create --network wan --port web-1")
@create_flags(
    FloatingFields,
    "network address name port inside",
    click.Option(["--name"], metavar="NAME", help="A name for the floating IP [default: the id]."),
)
async def create(context: Context, name: str | None, settings: Settings) -> Result[FloatingRow]:
    """Allocate a floating IP from an external network."""
    if "inside" in settings and "port" not in settings:
        raise click.UsageError("--inside belongs to a --port: name it too")
    version = 6 if settings.pop("v6") else None
    made = await context.intent.floating.create(name=name, version=version, **settings)
    return await FLOATING.named(context, made)


@floating.operation("assign", "plait floating assign 203.0.113.20 web-2")
@FLOATING.argument
@click.argument("port", shell_complete=names_of("port"))
@click.option("--inside", metavar="ADDRESS", help=INSIDE_HELP)
async def assign(context: Context, floating: str, port: str, inside: str | None) -> Result[FloatingRow]:
    """Assign a floating IP to PORT, for inbound and outbound traffic."""
    return await FLOATING.named(context, await context.intent.floating.assign(floating, port, inside=inside))


@floating.operation("release", "plait floating release 203.0.113.20")
@FLOATING.argument
async def release(context: Context, floating: str) -> Result[FloatingRow]:
    """Detach a floating IP from its port. The project keeps the address."""
    return await FLOATING.named(context, await context.intent.floating.release(floating))


FLOATING.plain_list(
    "List the project's floating IPs.", LIST, "plait floating list", "plait floating list --filter port="
)
FLOATING.plain_show("Show one floating IP.", "plait floating show 203.0.113.20")
FLOATING.plain_delete(
    "Delete floating IPs, even if they are assigned to a port.", "plait floating delete 203.0.113.20"
)
