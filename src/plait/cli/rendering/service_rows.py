"""Services and backends as rows for commands, with both names and ids."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, TypedDict

from plait.model.services import HealthCheck, Service, ServicePort

if TYPE_CHECKING:
    from plait.intent.services.service_state import BackendState

ALIVE, DEAD = "alive", "dead"


class HealthRow(TypedDict):
    """The check by which hosts find dead backends."""

    check: str
    path: str | None
    port: int | None
    interval_s: float
    timeout_s: float
    rise: int
    fall: int


class BackendRow(TypedDict):
    """A backend of a service. `said_by` is the host that checked its health."""

    port: str
    port_id: str
    addresses: list[str]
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
    health: HealthRow | None
    aliases: list[str]


class ServiceDetails(ServiceRow):
    """A service with its backends."""

    backends: list[BackendRow]


def service_row(service: Service, networks: Mapping[str, str]) -> ServiceRow:
    """A service; `networks` are names by id."""
    return {
        "name": service.name,
        "id": service.id,
        "project": service.project,
        "network": networks.get(service.network, service.network),
        "network_id": service.network,
        "addresses": list(service.ips),
        "mac": service.mac,
        "ports": [port_text(each) for each in service.ports],
        "affinity": str(service.affinity),
        "health": None if service.health is None else _health_row(service.health, service.checked_port),
        "aliases": list(service.aliases),
    }


def backend_row(state: "BackendState") -> BackendRow:
    """A backend with its health."""
    backend = state.backend
    return {
        "port": state.name,
        "port_id": backend.port,
        "addresses": list(backend.ips),
        "weight": backend.weight,
        "draining": backend.is_draining,
        "health": ALIVE if state.is_alive else DEAD,
        "said_by": state.checked_by,
        "reason": state.reason or None,
    }


def port_text(port: ServicePort) -> str:
    """Return a service port in the syntax of `--port`."""
    target = "" if port.target == port.number else f":{port.target}"
    name = f"={port.name}" if port.name else ""
    return f"{port.number}{target}/{port.protocol}{name}"


def health_text(health: HealthRow | None) -> str | None:
    """Describe a health check, for tables."""
    if health is None:
        return None
    path = f":{health['path']}" if health["path"] is not None else ""
    return (
        f"{health['check']}{path} at {health['port']} every {health['interval_s']:g} s, "
        f"timeout {health['timeout_s']:g} s, rise {health['rise']}, fall {health['fall']}"
    )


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
