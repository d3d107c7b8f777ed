"""`plait backend`: the backends of load-balanced services."""

from typing import TypedDict

import click

from plait.cli.complete import names_of
from plait.cli.declare import answers, examples
from plait.cli.session import Session, shared_options
from plait.intent import Intent
from plait.model.services import Backend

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


@click.group()
def backend() -> None:
    """Manage the backends of a load-balanced service.

    SERVICE and PORT are names or ids. 'plait service show' lists the backends.
    """


@backend.command(epilog=examples("plait backend add shop web-1 web-2"))
@shared_options
@service_argument
@ports_argument
@click.option(
    "--weight",
    type=int,
    default=1,
    show_default=True,
    help="The backend's share of new connections, relative to the other backends.",
)
@answers(list[ChangedBackend])
@click.pass_obj
def add(session: Session, service: str, ports: tuple[str, ...], weight: int) -> None:
    """Add ports to a service as backends, so that they receive new connections."""

    async def work(intent: Intent) -> list[ChangedBackend]:
        wanted = dict.fromkeys(ports)
        return [_row(port, await intent.backends.add(service, port, weight=weight)) for port in wanted]

    _print_result(session, service, "added", session.run(work))


@backend.command(name="set", epilog=examples("plait backend set shop web-1 --weight 3"))
@shared_options
@service_argument
@port_argument
@click.option(
    "--weight",
    type=int,
    required=True,
    help="The backend's share of new connections, relative to the other backends.",
)
@answers(ChangedBackend)
@click.pass_obj
def set_(session: Session, service: str, port: str, weight: int) -> None:
    """Change the weight of a backend. Open connections keep their backends."""

    async def work(intent: Intent) -> ChangedBackend:
        return _row(port, await intent.backends.set(service, port, weight=weight))

    row = session.run(work)
    session.printer.answer(row, [f"backend {port} of service {service} changed"], of="port")


@backend.command(epilog=examples("plait backend drain shop web-1"))
@shared_options
@service_argument
@ports_argument
@answers(list[ChangedBackend])
@click.pass_obj
def drain(session: Session, service: str, ports: tuple[str, ...]) -> None:
    """Stop sending new connections to backends. Their open connections continue."""
    _drain(session, service, ports, "drained", draining=True)


@backend.command(epilog=examples("plait backend undrain shop web-1"))
@shared_options
@service_argument
@ports_argument
@answers(list[ChangedBackend])
@click.pass_obj
def undrain(session: Session, service: str, ports: tuple[str, ...]) -> None:
    """Send new connections to drained backends again."""
    _drain(session, service, ports, "undrained", draining=False)


@backend.command(epilog=examples("plait backend remove shop web-1"))
@shared_options
@service_argument
@ports_argument
@answers(list[ChangedBackend])
@click.pass_obj
def remove(session: Session, service: str, ports: tuple[str, ...]) -> None:
    """Remove backends from a service. To let their open connections finish, drain them first."""

    async def work(intent: Intent) -> list[ChangedBackend]:
        return [_row(port, await intent.backends.remove(service, port)) for port in dict.fromkeys(ports)]

    _print_result(session, service, "removed", session.run(work))


def _drain(session: Session, service: str, ports: tuple[str, ...], done: str, *, draining: bool) -> None:
    async def work(intent: Intent) -> list[ChangedBackend]:
        wanted = dict.fromkeys(ports)
        return [_row(port, await intent.backends.drain(service, port, draining=draining)) for port in wanted]

    _print_result(session, service, done, session.run(work))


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


def _print_result(session: Session, service: str, done: str, rows: list[ChangedBackend]) -> None:
    lines = (f"backend {row['port']} of service {service} {done}" for row in rows)
    session.printer.answer(rows, lines, of="port")
