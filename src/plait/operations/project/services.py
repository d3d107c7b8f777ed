"""`plait service`: load-balanced services. Their backends are in `backends.py`."""

from collections.abc import Sequence

import click
from msgspec import UNSET, UnsetType, structs

from plait.fields.services import (
    NO_CHECK,
    HealthRow,
    ServiceDetails,
    ServiceFields,
    ServiceRow,
    backend_row,
    service_row,
)
from plait.intent import Intent
from plait.intent.lookup import listing
from plait.intent.services.service_spec import HealthCheckChange, ServiceSpec, parse_health
from plait.model.services import Service
from plait.operations.lists import Listing, ListOf, Pages, list_options
from plait.operations.objects import Collection, Settings, create_flags, replaces_lists, set_flags
from plait.operations.operation import Context, Operations, names_of
from plait.operations.results import Block, Columns, Details, Result, Table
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
_OF_CHECK = ("port", "interval_ms", "timeout_ms", "rise", "fall")


async def _rows(intent: Intent, services: Sequence[Service]) -> list[ServiceRow]:
    names = await listing.network_names(intent.store, services)
    return [service_row(each, names) for each in services]


service = Operations(
    "service",
    "Manage services: load balancers with a virtual IP in front of many endpoints.",
    "SERVICE is a name or an id.",
)
SERVICES = Collection(service, Service, lambda intent: intent.services, _rows, ServiceRow)


@service.operation("create", "plait service create shop --network web --port 80:8080/tcp --health tcp")
@click.argument("name")
@create_flags(ServiceFields, "network subnet address port affinity")
async def create(context: Context, name: str, settings: Settings) -> Result[ServiceRow]:
    """Create a load-balanced service. Add its backends with 'plait backend add'."""
    change = _take_health(settings)
    health = None if change is None or change is UNSET else change.of(None)
    spec = ServiceSpec(name=name, ports=settings.pop("ports", ()), health=health, **settings)
    return await SERVICES.named(context, await context.intent.services.create(spec))


@service.operation("list", "plait service list --network web", only_reads_store=True)
@click.option(
    "--network", metavar="NETWORK", shell_complete=names_of("network"), help="Only services in this network."
)
@list_options(LIST)
async def list_(listed: Listing, network: str | None) -> Result[list[ServiceRow]]:
    """List the project's load-balanced services."""

    async def work(store: Reader, project: str | None) -> list[ServiceRow]:
        networks = {each.id: each.name for each in await listing.networks(store, project)}
        found = await listing.services(store, project, network=network)
        return [service_row(each, networks) for each in found]

    listed.pages = Pages(lambda walk: walk.of_network(Service, network), _rows)
    return await listed.read(work)


@service.operation("show", "plait service show shop")
@SERVICES.argument
async def show(context: Context, service: str) -> Result[ServiceDetails]:
    """Show one service with its backends and their health."""
    state = await context.intent.services.state(service)
    row = await SERVICES.row(context.intent, state.service)
    backends = [backend_row(each) for each in state.backends]
    text: list[Block] = [
        Details({**row, "health": _health_text(row["health"])}),
        Table(backends, BACKEND_COLUMNS, "backends", "  "),
    ]
    return Result({**row, "backends": backends}, text)


@replaces_lists(SERVICES.read)
@service.operation("set", "plait service set shop --port 80:8080 --port 443:8443")
@SERVICES.argument
@set_flags(ServiceFields, "port affinity")
async def set_(context: Context, service: str, settings: Settings) -> Result[ServiceRow]:
    """Change a service; open connections keep their backends."""
    health = _take_health(settings)
    return await SERVICES.named(
        context, await context.intent.services.set(service, health=health, **settings)
    )


SERVICES.plain_delete(
    "Delete services that are not published. The ports of their backends are kept.",
    "plait service delete shop",
    force="Also delete its published ports.",
)


def _take_health(settings: Settings) -> HealthCheckChange | UnsetType | None:
    """Remove the health check from `settings`, and return it; None: no check, UNSET: no change."""
    check = settings.pop("health", None)
    given = {name: settings.pop(name) for name in _OF_CHECK if name in settings}
    if check == NO_CHECK:
        if given:
            raise click.UsageError(
                f"--health {NO_CHECK} and the options of a health check exclude each other"
            )
        return None
    if check is None and not given:
        return UNSET
    return structs.replace(HealthCheckChange() if check is None else parse_health(check), **given)


def _health_text(health: HealthRow | None) -> str | None:
    """Describe a health check, for tables."""
    if health is None:
        return None
    path = f":{health['path']}" if health["path"] is not None else ""
    return (
        f"{health['check']}{path} at {health['port']} every {health['interval_s']:g} s, "
        f"timeout {health['timeout_s']:g} s, rise {health['rise']}, fall {health['fall']}"
    )
