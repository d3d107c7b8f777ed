"""Options of `plait service create` and `plait service set`: how backends are chosen and checked."""

from collections.abc import Callable
from typing import Any, TypeVar

import click
from msgspec import UNSET, UnsetType, structs

from plait.cli.parameters import SECONDS
from plait.intent.services.service_spec import HealthCheckChange, parse_health

Command = TypeVar("Command", bound=Callable[..., Any])

NO_CHECK = "none"
_TIMES = {"interval": "interval_ms", "timeout": "timeout_ms"}


def health_options(command: Command) -> Command:
    """Add `--health` and its related options, which `health` combines."""
    for option in reversed(_OPTIONS):
        command = option(command)
    return command


def health(
    health: str | None, health_port: int | None, rise: int | None, fall: int | None, **times: float | None
) -> HealthCheckChange | UnsetType | None:
    """Return the check that is asked for; None: no check, UNSET: no change. Raises Invalid."""
    given = {"port": health_port, "rise": rise, "fall": fall}
    given |= {_TIMES[name]: None if time is None else round(time * 1000) for name, time in times.items()}
    settings = {field: value for field, value in given.items() if value is not None}
    if health == NO_CHECK:
        if settings:
            raise click.UsageError(
                f"--health {NO_CHECK} and the options of a health check exclude each other"
            )
        return None
    if health is None and not settings:
        return UNSET
    change = HealthCheckChange() if health is None else parse_health(health)
    return structs.replace(change, **settings)


_OPTIONS = (
    click.option(
        "--health",
        metavar="CHECK",
        help="How backends are checked: tcp, http, http:PATH, udp, or none.",
    ),
    click.option(
        "--health-port",
        type=int,
        metavar="PORT",
        help="The port at which backends are checked [default: the backend port of --port].",
    ),
    click.option(
        "--interval", type=SECONDS, metavar="SECONDS", help="Time from one check to the next [default: 2]."
    ),
    click.option(
        "--timeout",
        type=SECONDS,
        metavar="SECONDS",
        help="Time after which a check without an answer fails [default: 1].",
    ),
    click.option(
        "--rise",
        type=int,
        metavar="COUNT",
        help="Successful checks after which a backend is up again [default: 1].",
    ),
    click.option(
        "--fall", type=int, metavar="COUNT", help="Failed checks after which a backend is down [default: 1]."
    ),
)
