"""`plait backend`: the backends of load-balanced services."""

from typing import TypedDict

import click

from plait.intent import Intent
from plait.model.services import Backend
from plait.operations.operation import Context, Operations, names_of
from plait.operations.results import Result

service_argument = click.argument("service", shell_complete=names_of("service"))
port_argument = click.argument("port", shell_complete=names_of("port"))
ports_argument = click.argument(
    "ports", metavar="PORT...", nargs=-1, required=True, shell_complete=names_of("port")
)


class ChangedBackend(TypedDict):
    """A backend of a service. `slots` are the hash slots whose new connections it receives."""

    port: str
    port_id: str
    service_id: str
    addresses: list[str]
    weight: int
    draining: bool
    slots: list[int]


backend = Operations(
    "backend",
    "Manage the backends of a load-balanced service.",
    "SERVICE and PORT are names or ids. 'plait service show' lists the backends.",
)


@backend.operation("add", "plait backend add shop web-1 web-2")
@service_argument
@ports_argument
@click.option(
    "--weight",
    type=int,
    default=1,
    show_default=True,
    help="The backend's share of new connections, relative to the other backends.",
)
async def add(
    context: Context, service: str, ports: tuple[str, ...], weight: int
) -> Result[list[ChangedBackend]]:
    """Add ports to a service as backends, so that they receive new connections."""
    backends = context.intent.backends
    rows = [_row(port, await backends.add(service, port, weight=weight)) for port in dict.fromkeys(ports)]
    return _result(service, "added", rows)


@backend.operation("set", "plait backend set shop web-1 --weight 3")
@service_argument
@port_argument
@click.option(
    "--weight",
    type=int,
    required=True,
    help="The backend's share of new connections, relative to the other backends.",
)
async def set_(context: Context, service: str, port: str, weight: int) -> Result[ChangedBackend]:
    """Change the weight of a backend. Open connections keep their backends."""
    row = _row(port, await context.intent.backends.set(service, port, weight=weight))
    return Result(row, [f"backend {port} of service {service} changed"], "port")


@backend.operation("drain", "plait backend drain shop web-1")
@service_argument
@ports_argument
async def drain(context: Context, service: str, ports: tuple[str, ...]) -> Result[list[ChangedBackend]]:
    """Stop sending new connections to backends. Their open connections continue."""
    return _result(service, "drained", await _drain(context.intent, service, ports, draining=True))


@backend.operation("undrain", "plait backend undrain shop web-1")
@service_argument
@ports_argument
async def undrain(context: Context, service: str, ports: tuple[str, ...]) -> Result[list[ChangedBackend]]:
    """Send new connections to drained backends again."""
    return _result(service, "undrained", await _drain(context.intent, service, ports, draining=False))


@backend.operation("remove", "plait backend remove shop web-1")
@service_argument
@ports_argument
async def remove(context: Context, service: str, ports: tuple[str, ...]) -> Result[list[ChangedBackend]]:
    """Remove backends from a service. To let their open connections finish, drain them first."""
    rows = [_row(port, await context.intent.backends.remove(service, port)) for port in dict.fromkeys(ports)]
    return _result(service, "removed", rows)


async def _drain(
    intent: Intent, service: str, ports: tuple[str, ...], *, draining: bool
) -> list[ChangedBackend]:
    wanted = dict.fromkeys(ports)
    return [_row(port, await intent.backends.drain(service, port, draining=draining)) for port in wanted]


def _row(port: str, backend: Backend) -> ChangedBackend:
    return {
        "port": port,
        "port_id": backend.port,
        "service_id": backend.service,
        "addresses": list(backend.ips),
        "weight": backend.weight,
        "draining": backend.is_draining,
        "slots": list(backend.slots),
    }


def _result(service: str, done: str, rows: list[ChangedBackend]) -> Result[list[ChangedBackend]]:
    return Result(rows, (f"backend {row['port']} of service {service} {done}" for row in rows), "port")
