"""`plait publish`, `plait unpublish` and `plait published`."""

from collections.abc import Iterable
from dataclasses import replace

import click

from plait.cli.complete import names_of
from plait.cli.declare import answers, examples
from plait.cli.lists import Listing, ListOf, Pages, list_options
from plait.cli.rendering.output import Columns
from plait.cli.rendering.outside_rows import PublishedRow, published_rows
from plait.cli.session import Session, shared_options
from plait.intent import Intent
from plait.intent.external.publishing import parse_numbers
from plait.intent.lookup.outside import find_host_uplink
from plait.model.checks import Invalid
from plait.model.external import Publication
from plait.model.host_uplink import listen_addresses

LIST = ListOf(
    PublishedRow,
    Columns(
        ("published", "network", "host", "address", "leads_to", "target_port", "inside", "name", "id"),
        spare=("id", "name", "inside"),
    ),
    filters={"network": ("network", "network_id"), "address": ("address", "inside")},
)


@click.command(
    epilog=examples(
        "plait publish web-1 8080:80",
        "plait publish db-1 5432 --host h1 --listen 127.0.0.1",
        "plait publish web-1 8080:80/tcp --network wan",
        "plait publish --service shop 443 --address 203.0.113.20",
    )
)
@shared_options
@click.argument("target", metavar="[PORT] NUMBER[-LAST][:TARGET[-LAST]][/PROTOCOL]", nargs=-1, required=True)
@click.option(
    "--service",
    metavar="SERVICE",
    shell_complete=names_of("service"),
    help="Forward to this load-balanced service, instead of a PORT.",
)
@click.option(
    "--network",
    metavar="NETWORK",
    shell_complete=names_of("network"),
    help="The external network: name, PROJECT/NAME or id [default: the host uplink].",
)
@click.option(
    "--address",
    metavar="FLOATING",
    shell_complete=names_of("floating"),
    help="Publish at this floating IP (address, name or id), instead of the hosts' addresses.",
)
@click.option(
    "--host",
    metavar="HOST",
    shell_complete=names_of("host"),
    help="Publish on this host only [default: on all].",
)
@click.option(
    "--listen",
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
@answers(PublishedRow | list[PublishedRow])
@click.pass_obj
def publish(
    session: Session,
    target: tuple[str, ...],
    *,
    service: str | None,
    network: str | None,
    address: str | None,
    host: str | None,
    listen: tuple[str, ...],
    name: str | None,
    inside: tuple[str, ...],
) -> None:
    """Forward a TCP or UDP port of the hosts' external addresses to an endpoint or a service (DNAT).

    Give the endpoint's PORT (name or id) and the port NUMBER, like 'web 8080:80/tcp'.

    A range like 8000-8010:9000-9010 creates one published port for each number. With --service, TARGET is the
    number of one of the service's ports. With --address, several endpoints can share one floating IP, each
    with its own port numbers.
    """
    if len(target) != (2 if service is None else 1):
        raise click.UsageError("name a PORT and a NUMBER, like 'web 8080:80/tcp', or --service and a NUMBER")

    async def work(intent: Intent) -> list[PublishedRow]:
        external = network if network is not None or address is not None else await _host_uplink(intent)
        numbers = parse_numbers(target[-1])
        if name is not None and len(numbers) > 1:
            raise Invalid(
                f"{target[-1]} are {len(numbers)} ports, which can't have one name: leave out --name"
            )
        made = await intent.published.publish_all(
            [replace(each, name=name, listen=listen_addresses(listen)) for each in numbers],
            network=external,
            port=target[0] if service is None else None,
            service=service,
            host=host,
            inside=inside,
            address=address,
        )
        return await published_rows(intent, made)

    rows = session.run(work)
    if len(rows) == 1:
        session.printer.name(rows[0], of="published")
    else:
        session.printer.listing(rows, LIST.columns)


async def _host_uplink(intent: Intent) -> str:
    """Return the name of the host uplink in every project. Raises UsageError if there is none."""
    uplink = await find_host_uplink(intent.store)
    if uplink is None:
        raise click.UsageError(
            "name the external network (--network), or a floating IP there (--address), or run "
            "'plait host-uplink enable NETWORK'"
        )
    return f"{uplink.project}/{uplink.name}"


@click.command(epilog=examples("plait unpublish 8080/tcp"))
@shared_options
@click.argument(
    "published", metavar="PUBLISHED...", nargs=-1, required=True, shell_complete=names_of("publication")
)
@answers(list[PublishedRow])
@click.pass_obj
def unpublish(session: Session, published: tuple[str, ...]) -> None:
    """Remove published ports, given by name, by id, or like 8080/tcp or 8000-8010/tcp."""

    async def work(intent: Intent) -> list[PublishedRow]:
        refs = dict.fromkeys(ref for each in published for ref in _each_number(each))
        found = [await intent.published.get(ref) for ref in refs]
        rows = await published_rows(intent, found)
        await intent.published.unpublish_all([each.id for each in found])
        return rows

    session.printer.deleted("published port", session.run(work), of="published")


def _each_number(ref: str) -> Iterable[str]:
    """Return the numbers of a range like 8000-8010/tcp; `ref` itself if it is not a range."""
    numbers = parse_numbers(ref) if "/" in ref else ()
    return [f"{each.number}/{each.protocol}" for each in numbers] or [ref]


@click.group()
def published() -> None:
    """Show published ports, which forward external TCP and UDP ports to endpoints and services (DNAT)."""


@published.command(name="list", epilog=examples("plait published list --host h1"))
@shared_options
@click.option(
    "--host",
    metavar="HOST",
    shell_complete=names_of("host"),
    help="Only ports that are published on this host.",
)
@list_options(LIST)
def list_(listed: Listing, host: str | None) -> None:
    """List the project's published ports."""

    def is_shown(publication: Publication) -> bool:
        return host is None or (publication.floating is None and publication.host in (None, host))

    async def work(intent: Intent) -> list[PublishedRow]:
        return await published_rows(intent, list(filter(is_shown, await intent.published.list())))

    if host is not None:
        listed.session.run(lambda intent: intent.hosts.get(host))
    listed.pages = Pages(lambda walk: walk.by_name(Publication), published_rows, is_shown)
    listed.run(work)


@published.command(epilog=examples("plait published show 8080/tcp"))
@shared_options
@click.argument("published", shell_complete=names_of("publication"))
@answers(PublishedRow)
@click.pass_obj
def show(session: Session, published: str) -> None:
    """Show one published port, given by name, by id, or like 8080/tcp."""

    async def work(intent: Intent) -> PublishedRow:
        return (await published_rows(intent, [await intent.published.get(published)]))[0]

    session.printer.show(session.run(work))
