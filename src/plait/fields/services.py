"""The fields of a load-balanced service, and the rows of it and of its backends."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, TypedDict

from plait.fields import table
from plait.fields.table import REQUIRED, Flag, Notation, option, row_of
from plait.intent.services.service_spec import parse_health, parse_port
from plait.model import spelling
from plait.model.services import Affinity, Backend, HealthCheck, Service, ServicePort

if TYPE_CHECKING:
    from plait.intent.services.service_state import BackendState

ALIVE, DEAD = "alive", "dead"
NO_CHECK = "none"
_OF_CHECK = ("health",)


def _port_text(port: ServicePort) -> str:
    return table.port_mapping(port.number, port.target, port.protocol) + (
        f"={port.name}" if port.name else ""
    )


PORT = Notation(parse_port, _port_text)


def own_ports(backend: Backend) -> list[str] | None:
    """Return the ports that a backend has in place of its service's."""
    return None if backend.ports is None else list(map(_port_text, backend.ports))


def _health(text: str) -> str:
    return check_text(None if text.lower() == NO_CHECK else parse_health(text).of(None))


def check_text(check: HealthCheck | None) -> str:
    if check is None:
        return NO_CHECK
    return str(check.check) if check.path == "/" else f"{check.check}:{check.path}"


@dataclass(frozen=True, kw_only=True)
class ServiceFields:
    network: str = option(
        REQUIRED,
        "Network that it is in.",
        table.name,
        Flag("--network NETWORK", create="", is_required=True),
        refers_to="network",
    )
    addresses: tuple[str, ...] | None = table.addresses(
        Flag("--address ADDRESS", create="A virtual IP of the service; repeatable.")
    )
    subnets: tuple[str, ...] = table.subnets(
        "The subnet from which the virtual IP is allocated; repeatable [default: one of each IP version]."
    )
    aliases: tuple[str, ...] = option(
        (),
        "Additional DNS names.",
        spelling.domain,
        Flag(
            "--alias NAME",
            create="Additional DNS name; repeatable.",
            set="An additional DNS name; repeatable.",
            clear=("--no-alias", "Remove all DNS aliases."),
        ),
    )
    ports: tuple[str, ...] = option(
        REQUIRED,
        "NUMBER[:TARGET][/PROTOCOL][=NAME], like 80:8080/tcp.",
        PORT,
        Flag(
            "--port NUMBER[:TARGET][/PROTOCOL][=NAME]",
            create="A service port and the backend port to which it forwards, like 80:8080/tcp=http; "
            "repeatable.",
            set="A port of the service; repeatable.",
        ),
        colon="mapping",
    )
    affinity: Affinity = option(
        Affinity.NONE,
        "With client, all connections of a client share a backend.",
        Flag(
            "--affinity",
            "Keep all connections of a client at one backend, or choose one for each connection.",
            shows_default=True,
        ),
    )
    local: bool = option(
        False,
        "Whether clients inside get only the backends of their own host.",
        Flag("--local/--no-local", "Give clients inside only the backends of their own host."),
        stored="is_local",
    )
    prefer_local: bool = option(
        False,
        "Whether clients inside get other hosts' backends only while their own host has none.",
        Flag(
            "--prefer-local/--no-prefer-local",
            "Give clients inside the backends of their own host, and others while none of these is up.",
        ),
        stored="prefers_local",
    )
    health: str = option(
        NO_CHECK,
        "Health check: tcp, http, http:PATH, udp or none.",
        _health,
        Flag("--health CHECK", "How backends are checked: tcp, http, http:PATH, udp, or none."),
        stored=None,
    )
    health_port: int | None = option(
        None,
        "Port of the check [the first port's target].",
        Flag(
            "--health-port PORT",
            "The port at which backends are checked [default: the backend port of --port].",
        ),
        stored=None,
        setting="port",
        follows=_OF_CHECK,
    )
    interval: str = option(
        "2s",
        "Time from one check to the next.",
        table.DURATION,
        Flag("--interval SECONDS", "Time from one check to the next [default: 2].", is_time=True),
        stored=None,
        setting="interval_ms",
        follows=_OF_CHECK,
    )
    timeout: str | None = option(
        None,
        "Time after which a check fails [1s, or a shorter interval].",
        table.DURATION,
        Flag(
            "--timeout SECONDS",
            "Time after which a check without an answer fails [default: 1].",
            is_time=True,
        ),
        stored=None,
        setting="timeout_ms",
        follows=_OF_CHECK,
    )
    rise: int = option(
        1,
        "Successful checks after which a backend is up.",
        Flag("--rise COUNT", "Successful checks after which a backend is up again [default: 1]."),
        stored=None,
        follows=_OF_CHECK,
    )
    fall: int = option(
        1,
        "Failed checks after which a backend is down.",
        Flag("--fall COUNT", "Failed checks after which a backend is down [default: 1]."),
        stored=None,
        follows=_OF_CHECK,
    )


class HealthRow(TypedDict):
    """The check by which hosts find dead backends."""

    check: str
    path: str | None
    port: int | None
    interval_s: float
    timeout_s: float
    rise: int
    fall: int


HEALTH_PARTS = {
    "port": "health_port",
    "interval_s": "interval",
    "timeout_s": "timeout",
    "rise": "rise",
    "fall": "fall",
}
"""The parts of a `HealthRow` besides `check` and `path`, with the fields that set them."""


class BackendRow(TypedDict):
    """A backend. `said_by` is the host that checked its health. An address has no `port_id`."""

    port: str
    port_id: str | None
    container: str | None
    addresses: list[str]
    serve: list[str] | None
    weight: int
    draining: bool
    health: str
    said_by: str | None
    reason: str | None


class ServiceRow(TypedDict):
    """A load-balanced service."""

    name: str
    id: str
    project: str
    network: str
    network_id: str
    addresses: list[str]
    mac: str
    ports: list[str]
    affinity: str
    local: bool
    prefer_local: bool
    health: HealthRow | None
    aliases: list[str]


class ServiceDetails(ServiceRow):
    """A service with its backends."""

    backends: list[BackendRow]


def service_row(service: Service, networks: Mapping[str, str]) -> ServiceRow:
    """A service; `networks` are names by id."""
    return row_of(ServiceRow, ServiceFields, service) | {
        "network": networks.get(service.network, service.network),
        "network_id": service.network,
        "health": None if service.health is None else _health_row(service.health, service.checked_port),
    }


def backend_row(state: "BackendState") -> BackendRow:
    """A backend with its health."""
    backend = state.backend
    return {
        "port": state.name,
        "port_id": backend.port,
        "container": None if state.port is None else state.port.container_name,
        "addresses": list(backend.ips),
        "serve": own_ports(backend),
        "weight": backend.weight,
        "draining": backend.is_draining,
        "health": ALIVE if state.is_alive else DEAD,
        "said_by": state.checked_by,
        "reason": state.reason or None,
    }


def _health_row(health: HealthCheck, port: int | None) -> HealthRow:
    return {
        "check": str(health.check),
        "path": health.path if health.check == "http" else None,
        "port": port,
        "interval_s": health.interval_ms / 1000,
        "timeout_s": health.timeout_ms / 1000,
        "rise": health.rise,
        "fall": health.fall,
    }
