"""`plait service` and `plait backend`: load-balanced services, and their backends."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import TypedDict

import click
from msgspec import UNSET, UnsetType, structs

from plait.fields.services import (
    NO_CHECK,
    HealthRow,
    ServiceDetails,
    ServiceFields,
    ServiceRow,
    backend_row,
    own_ports,
    service_row,
)
from plait.intent import Intent
from plait.intent.errors import NotFound
from plait.intent.lookup import listing
from plait.intent.services.backend_spec import parse_key
from plait.intent.services.service_spec import HealthCheckChange, ServiceSpec, parse_health, parse_port
from plait.model.checks import Invalid
from plait.model.engines.containers import by_container
from plait.model.entities import Port
from plait.model.services import Backend, Service
from plait.operations.lists import ListOf
from plait.operations.objects import Collection, Settings, create_flags, replaces_lists, set_flags
from plait.operations.operation import Context, Operations, UsageError, names_of
from plait.operations.results import Block, Columns, Details, Result, Table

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
    ("port", "addresses", "weight", "draining", "health", "said_by", "reason"),
    if_any=("container",),
    spare=("said_by",),
)
_WITH_PORTS = Columns(
    ("port", "addresses", "serve", "weight", "draining", "health", "said_by", "reason"),
    if_any=("container",),
    spare=("said_by",),
)
_OF_CHECK = ("port", "interval_ms", "timeout_ms", "rise", "fall")

ports_argument = click.argument(
    "ports", metavar="PORT...", nargs=-1, required=True, shell_complete=names_of("port")
)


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


@service.operation("show", "plait service show shop")
@SERVICES.argument
async def show(context: Context, service: str) -> Result[ServiceDetails]:
    """Show one service with its backends and their health."""
    state = await context.intent.services.state(service)
    row = await SERVICES.row(context.intent, state.service)
    backends = [backend_row(each) for each in state.backends]
    columns = BACKEND_COLUMNS if all(each["serve"] is None for each in backends) else _WITH_PORTS
    text: list[Block] = [
        Details({**row, "health": _health_text(row["health"])}),
        Table(backends, columns, "backends", "  "),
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


SERVICES.plain_list(
    "List the project's load-balanced services.",
    LIST,
    "plait service list --network web",
    read=listing.services,
    network="Only services in this network.",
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


class ChangedBackend(TypedDict):
    """A backend of a service. `slots` are the hash slots whose new connections it receives."""

    port: str
    port_id: str | None
    service_id: str
    addresses: list[str]
    serve: list[str] | None
    weight: int
    draining: bool
    slots: list[int]


backend = Operations(
    "backend",
    "Manage the backends of a load-balanced service.",
    "SERVICE and PORT are names or ids; PORT may be an address, or IPV4,IPV6. 'plait service show' lists the "
    "backends.",
)
_WEIGHT = "The backend's share of new connections, relative to the other backends."
weight_option = partial(click.option, "--weight", type=int, help=_WEIGHT)
serve_option = click.option(
    "--serve",
    metavar="NUMBER[:TARGET][/PROTOCOL]",
    multiple=True,
    help="Serve only this port of the service, at this target; repeatable.",
)


@backend.operation("add", "plait backend add shop web-1 192.0.2.7")
@SERVICES.argument
@ports_argument
@weight_option(default=1, show_default=True)
@serve_option
async def add(
    context: Context, service: str, ports: tuple[str, ...], weight: int, serve: tuple[str, ...]
) -> Result[list[ChangedBackend]]:
    """Add ports or addresses to a service as backends, so that they receive new connections."""
    add_one = partial(context.intent.backends.add, weight=weight, ports=tuple(map(parse_port, serve)) or None)
    return await _each(context, add_one, service, ports, "added")


@backend.operation("set", "plait backend set shop web-1 --weight 3")
@SERVICES.argument
@click.argument("port", shell_complete=names_of("port"))
@weight_option()
@serve_option
@click.option("--serve-all", is_flag=True, help="Serve all ports of the service, at the service's targets.")
async def set_backend(
    context: Context, service: str, port: str, weight: int | None, serve: tuple[str, ...], serve_all: bool
) -> Result[ChangedBackend]:
    """Change the weight or the ports of a backend. Open connections keep their backends."""
    if serve and serve_all:
        raise click.UsageError("--serve and --serve-all exclude each other")
    if weight is None and not serve and not serve_all:
        raise UsageError("nothing to change", "give --weight, --serve or --serve-all")
    change = partial(
        context.intent.backends.set,
        weight=UNSET if weight is None else weight,
        ports=None if serve_all else tuple(map(parse_port, serve)) or UNSET,
    )
    changed = await _each(context, change, service, [port], "changed")
    return Result(changed.value[0], changed.text, "port")


@backend.operation("drain", "plait backend drain shop web-1")
@SERVICES.argument
@ports_argument
async def drain(context: Context, service: str, ports: tuple[str, ...]) -> Result[list[ChangedBackend]]:
    """Stop sending new connections to backends. Their open connections continue."""
    return await _each(
        context, partial(context.intent.backends.drain, draining=True), service, ports, "drained"
    )


@backend.operation("undrain", "plait backend undrain shop web-1")
@SERVICES.argument
@ports_argument
async def undrain(context: Context, service: str, ports: tuple[str, ...]) -> Result[list[ChangedBackend]]:
    """Send new connections to drained backends again."""
    return await _each(
        context, partial(context.intent.backends.drain, draining=False), service, ports, "undrained"
    )


@backend.operation("remove", "plait backend remove shop web-1")
@SERVICES.argument
@ports_argument
async def remove(context: Context, service: str, ports: tuple[str, ...]) -> Result[list[ChangedBackend]]:
    """Remove backends from a service. To let their open connections finish, drain them first."""
    return await _each(context, context.intent.backends.remove, service, ports, "removed")


async def _each(
    context: Context,
    change: Callable[[str, str], Awaitable[Backend]],
    service: str,
    ports: Sequence[str],
    done: str,
) -> Result[list[ChangedBackend]]:
    """Change the backend of each port; `done` is the verb for the text."""
    meant = await _backends_meant(context.intent, service, ports)
    rows = [_changed_backend(port, await change(service, port)) for port in meant]
    return Result(rows, (f"backend {row['port']} of service {service} {done}" for row in rows), "port")


async def _backends_meant(intent: Intent, service: str, refs: Sequence[str]) -> list[str]:
    """Replace the names of containers by one port of each: a backend, or else one that the service reaches.

    A backend's own name, as 'plait service show' prints it, means only that backend.
    """
    lookup, found = intent.lookup, []
    for ref in refs:
        ports: list[Port] = []
        with suppress(NotFound, Invalid):  # The change itself reports that.
            ports = [] if parse_key(ref)[0] else await lookup.ports(ref)
        if len(ports) < 2:
            found.append(ports[0].name if ports and ports[0].container_name and ref != ports[0].id else ref)
            continue
        state = await intent.services.state(service)
        serving, of = {each.backend.port for each in state.backends}, state.service
        if ports[0].name == ref and ports[0].id in serving:
            ports = ports[:1]
        rank = {
            each: (each.id in serving, each.network == of.network, await intent.backends.reaches(of, each))
            for each in ports
        }
        found += [max(own, key=rank.__getitem__).name for own in by_container(ports)]
    return list(dict.fromkeys(found))


def _changed_backend(port: str, backend: Backend) -> ChangedBackend:
    return {
        "port": port,
        "port_id": backend.port,
        "service_id": backend.service,
        "addresses": list(backend.ips),
        "serve": own_ports(backend),
        "weight": backend.weight,
        "draining": backend.is_draining,
        "slots": list(backend.slots),
    }
