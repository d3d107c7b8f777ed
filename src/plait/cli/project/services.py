"""`plait service`: load-balanced services. Their backends are in `backends.py`."""

from collections.abc import Sequence
from typing import Any

import click
from msgspec import UNSET

from plait.cli.complete import names_of
from plait.cli.declare import answers, examples
from plait.cli.lists import Listing, ListOf, Pages, list_options
from plait.cli.parameters import OneOf, replaces_lists
from plait.cli.project.service_options import health as health_change
from plait.cli.project.service_options import health_options
from plait.cli.rendering.output import Columns
from plait.cli.rendering.service_rows import ServiceDetails, ServiceRow, backend_row, health_text, service_row
from plait.cli.session import Session, shared_options
from plait.intent import Intent
from plait.intent.lookup import listing
from plait.intent.services.service_spec import ServiceSpec, parse_port
from plait.model.services import Affinity, Service
from plait.store.api import Reader

LIST = ListOf(
    ServiceRow,
    Columns(
        ("name", "id", "network", "addresses", "ports", "affinity"),
        wide=("mac", "aliases"),
        spare=("id", "affinity"),
    ),
    filters={"address": ("addresses",), "mac": ("mac",)},
)
BACKEND_COLUMNS = Columns(
    ("port", "addresses", "weight", "draining", "health", "said_by", "reason"), spare=("said_by",)
)
AFFINITIES = OneOf(Affinity)
PORT = "NUMBER[:TARGET][/PROTOCOL][=NAME]"


@click.group()
def service() -> None:
    """Manage services: load balancers with a virtual IP in front of many endpoints.

    SERVICE is a name or an id.
    """


@service.command(epilog=examples("plait service create shop --network web --port 80:8080/tcp --health tcp"))
@shared_options
@click.argument("name")
@click.option("--network", required=True, metavar="NETWORK", shell_complete=names_of("network"))
@click.option(
    "--subnet",
    "subnets",
    multiple=True,
    metavar="SUBNET",
    help="The subnet from which the virtual IP is allocated; repeatable [default: one of each IP version].",
)
@click.option(
    "--address",
    "addresses",
    multiple=True,
    metavar="ADDRESS",
    help="A virtual IP of the service; repeatable.",
)
@click.option(
    "--port",
    "ports",
    multiple=True,
    metavar=PORT,
    help="A service port and the backend port to which it forwards, like 80:8080/tcp=http; repeatable.",
)
@click.option(
    "--affinity",
    type=AFFINITIES,
    default="none",
    show_default=True,
    help="Keep all connections of a client at one backend, or choose one for each connection.",
)
@click.option("--alias", "aliases", multiple=True, metavar="NAME", help="Additional DNS name; repeatable.")
@health_options
@answers(ServiceRow)
@click.pass_obj
def create(
    session: Session,
    /,
    name: str,
    network: str,
    subnets: tuple[str, ...],
    addresses: tuple[str, ...],
    ports: tuple[str, ...],
    affinity: str,
    aliases: tuple[str, ...],
    **health: Any,
) -> None:
    """Create a load-balanced service. Add its backends with 'plait backend add'."""
    change = health_change(**health)
    spec = ServiceSpec(
        name=name,
        network=network,
        ports=tuple(parse_port(each) for each in ports),
        subnets=subnets,
        addresses=addresses,
        affinity=Affinity(affinity),
        health=None if change is None or change is UNSET else change.of(None),
        aliases=aliases,
    )

    async def work(intent: Intent) -> ServiceRow:
        return await _row(intent, await intent.services.create(spec))

    session.printer.name(session.run(work))


@service.command(name="list", epilog=examples("plait service list --network web"))
@shared_options
@click.option(
    "--network", metavar="NETWORK", shell_complete=names_of("network"), help="Only services in this network."
)
@list_options(LIST)
def list_(listed: Listing, network: str | None) -> None:
    """List the project's load-balanced services."""

    async def work(store: Reader, project: str | None) -> list[ServiceRow]:
        networks = {each.id: each.name for each in await listing.networks(store, project)}
        found = await listing.services(store, project, network=network)
        return [service_row(each, networks) for each in found]

    listed.pages = Pages(lambda walk: walk.of_network(Service, network), _rows)
    listed.read(work)


@service.command(epilog=examples("plait service show shop"))
@shared_options
@click.argument("service", shell_complete=names_of("service"))
@answers(ServiceDetails)
@click.pass_obj
def show(session: Session, service: str) -> None:
    """Show one service with its backends and their health."""

    async def work(intent: Intent) -> ServiceDetails:
        state = await intent.services.state(service)
        row = await _row(intent, state.service)
        return {**row, "backends": [backend_row(each) for each in state.backends]}

    row = session.run(work)
    if session.is_json:
        session.printer.data(row)
        return
    shown = {name: value for name, value in row.items() if name != "backends"}
    session.printer.show({**shown, "health": health_text(row["health"])})
    session.printer.section("backends", row["backends"], BACKEND_COLUMNS, indent="  ")


async def _lists(intent: Intent, ref: str) -> ServiceRow:
    return await _row(intent, await intent.services.get(ref))


@replaces_lists(_lists)
@service.command(name="set", epilog=examples("plait service set shop --port 80:8080 --port 443:8443"))
@shared_options
@click.argument("service", shell_complete=names_of("service"))
@click.option("--name", metavar="NAME", help="New name.")
@click.option("--port", "ports", multiple=True, metavar=PORT, help="A port of the service; repeatable.")
@click.option(
    "--affinity",
    type=AFFINITIES,
    help="Keep all connections of a client at one backend, or choose one for each connection.",
)
@click.option("--alias", "aliases", multiple=True, metavar="NAME", help="An additional DNS name; repeatable.")
@click.option("--no-alias", is_flag=True, help="Remove all DNS aliases.")
@health_options
@answers(ServiceRow)
@click.pass_obj
def set_(
    session: Session,
    /,
    service: str,
    name: str | None,
    ports: tuple[str, ...],
    affinity: str | None,
    aliases: tuple[str, ...],
    no_alias: bool,
    **health: Any,
) -> None:
    """Change a service; open connections keep their backends."""
    if aliases and no_alias:
        raise click.UsageError("--alias and --no-alias exclude each other")
    change = health_change(**health)
    parsed = tuple(parse_port(each) for each in ports)

    async def work(intent: Intent) -> ServiceRow:
        changed = await intent.services.set(
            service,
            name=UNSET if name is None else name,
            ports=parsed or UNSET,
            affinity=UNSET if affinity is None else Affinity(affinity),
            health=change,
            aliases=aliases if aliases or no_alias else UNSET,
        )
        return await _row(intent, changed)

    session.printer.name(session.run(work))


@service.command(epilog=examples("plait service delete shop"))
@shared_options
@click.argument("services", metavar="SERVICE...", nargs=-1, required=True, shell_complete=names_of("service"))
@click.option("--force", is_flag=True, help="Also delete its published ports.")
@answers(list[ServiceRow])
@click.pass_obj
def delete(session: Session, services: tuple[str, ...], force: bool) -> None:
    """Delete services that are not published. The ports of their backends are kept."""

    async def work(intent: Intent) -> list[ServiceRow]:
        found = [await intent.services.get(each) for each in dict.fromkeys(services)]
        return await _rows(intent, [await intent.services.delete(each.id, cascade=force) for each in found])

    session.printer.deleted("service", session.run(work))


async def _row(intent: Intent, service: Service) -> ServiceRow:
    return (await _rows(intent, [service]))[0]


async def _rows(intent: Intent, services: Sequence[Service]) -> list[ServiceRow]:
    names = await listing.network_names(intent.store, services)
    return [service_row(each, names) for each in services]
