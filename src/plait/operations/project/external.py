"""Ingress from external networks: `plait floating`, `publish`, `unpublish` and `published`."""

from collections.abc import Iterable
from dataclasses import replace

import click

from plait.fields.external import (
    INSIDE_HELP,
    FloatingFields,
    FloatingRow,
    PublishedRow,
    floating_rows,
    published_rows,
)
from plait.intent import Intent
from plait.intent.external.publishing import parse_numbers
from plait.intent.lookup.physical_networks import find_host_uplink
from plait.model.checks import Invalid
from plait.model.routing.external import FloatingAddress, Publication
from plait.model.routing.host_uplink import listen_addresses
from plait.operations.lists import Listing, ListOf, list_options
from plait.operations.objects import Collection, Settings, create_flags
from plait.operations.operation import Context, Operations, UsageError, names_of, object_option, operation
from plait.operations.results import Columns, Details, Result, Row, deleted, named, tabulated, without


def _in_short(row: FloatingRow) -> Row:
    """Return the row for people, whose `port` is the one that receives the traffic."""
    if row["active_port"] == row["port"]:
        return without(row, "active_port")
    port = f"{row['active_port'] or 'none announced'} (assigned to {row['port']})"
    shown = {
        name: value for name, value in row.items() if name not in ("active_port", "container", "port_id")
    }
    return shown | {"port": port}


FLOATING_LIST = ListOf(
    FloatingRow,
    Columns(
        ("address", "network", "port", "inside", "name", "id"), if_any=("container",), wide=("mac", "qos")
    ),
    filters={"network": ("network", "network_id"), "address": ("address", "inside"), "mac": ("mac",)},
    in_short=_in_short,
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
PUBLISHED_LIST = ListOf(
    PublishedRow,
    Columns(
        ("published", "network", "host", "address", "leads_to", "target_port", "inside", "name", "id"),
        if_any=("container",),
        spare=("id", "name", "inside"),
    ),
    filters={"network": ("network", "network_id"), "address": ("address", "inside")},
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
        raise UsageError("--inside belongs to a --port", "name it too")
    version = 6 if settings.pop("v6") else None
    if (ref := settings.get("port")) is not None:
        settings["port"] = (await context.intent.lookup.facing_outside(ref, [settings.get("inside")])).id
    made = await context.intent.floating.create(name=name, version=version, **settings)
    return await FLOATING.named(context, made)


@floating.operation("assign", "plait floating assign 203.0.113.20 web-2")
@FLOATING.argument
@click.argument("port", shell_complete=names_of("port"))
@click.option("--inside", metavar="ADDRESS", help=INSIDE_HELP)
async def assign(context: Context, floating: str, port: str, inside: str | None) -> Result[FloatingRow]:
    """Assign a floating IP to PORT, for inbound and outbound traffic."""
    found = await context.intent.lookup.facing_outside(port, [inside])
    assigned = await context.intent.floating.assign(floating, found.id, inside=inside)
    return await FLOATING.named(context, assigned)


@floating.operation("release", "plait floating release 203.0.113.20")
@FLOATING.argument
async def release(context: Context, floating: str) -> Result[FloatingRow]:
    """Detach a floating IP from its port. The project keeps the address."""
    return await FLOATING.named(context, await context.intent.floating.release(floating))


FLOATING.plain_list(
    "List the project's floating IPs.",
    FLOATING_LIST,
    "plait floating list",
    "plait floating list --filter port=",
)


@floating.operation("show", "plait floating show 203.0.113.20")
@FLOATING.argument
async def show(context: Context, floating: str) -> Result[FloatingRow]:
    """Show one floating IP."""
    row = await FLOATING.read(context.intent, floating)
    return Result(row, [Details(_in_short(row))])


FLOATING.plain_delete(
    "Delete floating IPs, even if they are assigned to a port.", "plait floating delete 203.0.113.20"
)


@operation(
    "publish",
    "plait publish web-1 8080:80",
    "plait publish db-1 5432 --host h1 --listen 127.0.0.1",
    "plait publish web-1 8080:80/tcp --network wan",
    "plait publish --service shop 443 --address 203.0.113.20",
)
@click.argument("target", metavar="[PORT] NUMBER[-LAST][:TARGET[-LAST]][/PROTOCOL]", nargs=-1, required=True)
@object_option("--service", help="Forward to this load-balanced service, instead of a PORT.")
@object_option("--network", help="The external network: name, PROJECT/NAME or id [default: the host uplink].")
@object_option(
    "--address",
    of="floating",
    help="Publish at this floating IP (address, name or id), instead of the hosts' addresses.",
)
@object_option("--host", help="Publish on this host only [default: on all].")
@click.option(
    "--listen",
    "listens",
    multiple=True,
    metavar="ADDRESS",
    help="On the host uplink: publish at this address of the host [default: at all]; repeatable.",
)
@click.option("--name", metavar="NAME", help="A name for the published port [default: the id].")
@click.option(
    "--inside",
    "inside",
    multiple=True,
    metavar="ADDRESS",
    help="The port's address to forward to; one for each IP version [default: its first address that "
    "has egress].",
)
async def publish(
    context: Context,
    target: tuple[str, ...],
    *,
    service: str | None,
    network: str | None,
    address: str | None,
    host: str | None,
    listens: tuple[str, ...],
    name: str | None,
    inside: tuple[str, ...],
) -> Result[PublishedRow | list[PublishedRow]]:
    """Forward a TCP or UDP port of the hosts' external addresses to an endpoint or a service (DNAT).

    Give the endpoint's PORT (name or id) and the port NUMBER, like 'web 8080:80/tcp'.

    A range like 8000-8010:9000-9010 creates one published port for each number. With --service, TARGET is the
    number of one of the service's ports. With --address, several endpoints can share one floating IP, each
    with its own port numbers.
    """
    if len(target) != (2 if service is None else 1):
        raise click.UsageError("name a PORT and a NUMBER, like 'web 8080:80/tcp', or --service and a NUMBER")
    intent = context.intent
    external = network if network is not None or address is not None else await _host_uplink(intent)
    numbers = parse_numbers(target[-1])
    if name is not None and len(numbers) > 1:
        raise Invalid(f"{target[-1]} are {len(numbers)} ports, which can't have one name", "leave out --name")
    made = await intent.published.publish_all(
        [replace(each, name=name, listen=listen_addresses(listens)) for each in numbers],
        network=external,
        port=(await intent.lookup.facing_outside(target[0], inside)).id if service is None else None,
        service=service,
        host=host,
        inside=inside,
        address=address,
    )
    rows = await published_rows(intent, made)
    return named(rows[0], of="published") if len(rows) == 1 else tabulated(rows, PUBLISHED_LIST.columns)


async def _host_uplink(intent: Intent) -> str:
    """Return the name of the host uplink in every project. Raises UsageError if there is none."""
    uplink = await find_host_uplink(intent.store)
    if uplink is None:
        raise click.UsageError(
            "name the external network (--network), or a floating IP there (--address), or run "
            "'plait host-uplink enable NETWORK'"
        )
    return f"{uplink.project}/{uplink.name}"


@operation("unpublish", "plait unpublish 8080/tcp")
@click.argument(
    "published", metavar="PUBLISHED...", nargs=-1, required=True, shell_complete=names_of("publication")
)
async def unpublish(context: Context, published: tuple[str, ...]) -> Result[list[PublishedRow]]:
    """Remove published ports, given by name, by id, or like 8080/tcp or 8000-8010/tcp."""
    refs = dict.fromkeys(ref for each in published for ref in _each_number(each))
    found = [await context.intent.published.get(ref) for ref in refs]
    rows = await published_rows(context.intent, found)
    await context.intent.published.unpublish_all([each.id for each in found])
    return deleted("published port", rows, of="published")


def _each_number(ref: str) -> Iterable[str]:
    """Return the numbers of a range like 8000-8010/tcp; `ref` itself if it is not a range."""
    numbers = parse_numbers(ref) if "/" in ref else ()
    return [f"{each.number}/{each.protocol}" for each in numbers] or [ref]


published = Operations(
    "published",
    "Show published ports, which forward external TCP and UDP ports to endpoints and services (DNAT).",
)


@published.operation("list", "plait published list --host h1", only_reads_store=True)
@object_option("--host", help="Only ports that are published on this host.")
@list_options(PUBLISHED_LIST)
async def list_(listed: Listing, host: str | None) -> Result[list[PublishedRow]]:
    """List the project's published ports."""
    if host is not None:
        await listed.context.intent.hosts.get(host)
        listed.keeps = lambda each: each.floating is None and each.host in (None, host)
    return await listed.run(
        lambda intent: intent.published.list(), lambda walk: walk.by_name(Publication), published_rows
    )


PUBLISHED = Collection(published, Publication, lambda intent: intent.published, published_rows, PublishedRow)
PUBLISHED.plain_show(
    "Show one published port, given by name, by id, or like 8080/tcp.", "plait published show 8080/tcp"
)
