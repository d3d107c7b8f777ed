"""The rows of an application and of its services."""

from collections.abc import Iterable, Sequence
from typing import TypedDict

from plait.intent import Intent
from plait.intent.cluster.applications import container_ports, down_hosts
from plait.intent.cluster.host_states import OneOffs, host_states
from plait.model.applications import Application, ApplicationService, hosts_of, running_ports
from plait.model.entities import Port
from plait.model.service_data import ServiceData


class PlacementRow(TypedDict):
    """A service with the hosts that it belongs to, runs on and has data on. Containers are NAME@HOST."""

    service: str
    mode: str
    belongs_to: list[str]
    runs_on: list[str]
    containers: list[str]
    data_on: list[str]


class ApplicationRow(TypedDict):
    """A Compose project with its services. A move places new services on the `default_hosts`."""

    name: str
    id: str
    project: str
    hosts: list[str]
    default_hosts: list[str]
    services: list[PlacementRow]


def placement_rows(application: Application, ports: Iterable[Port]) -> list[PlacementRow]:
    """Return the services of the record, and those that only run."""
    return [
        {
            "service": name,
            "mode": str(service.mode),
            "belongs_to": list(service.hosts),
            "runs_on": hosts_of(own),
            "containers": sorted({f"{port.shown_name}@{port.host}" for port in own}),
            "data_on": ServiceData(application, name).hosts,
        }
        for name, own in running_ports(application, ports).items()
        for service in [application.service_named(name) or ApplicationService(name=name)]
    ]


async def application_rows(intent: Intent, applications: Sequence[Application]) -> list[ApplicationRow]:
    ports = await container_ports(intent.store, intent.project) if applications else []
    down = await down_hosts(intent.store) if ports else set()
    one_offs = OneOffs(await host_states(intent.store) if ports else ())
    ports = [port for port in ports if port.host not in down and not one_offs.has(port)]
    return [
        {
            "name": application.name,
            "id": application.id,
            "project": application.project,
            "hosts": sorted(application.hosts),
            "default_hosts": list(application.default_hosts),
            "services": placement_rows(application, ports),
        }
        for application in applications
    ]
