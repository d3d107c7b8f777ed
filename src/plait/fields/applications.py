"""The rows of an application and of its services."""

from collections.abc import Collection, Sequence
from typing import TypedDict

from plait.fields.containers import variants
from plait.intent import Intent
from plait.intent.cluster.applications import container_ports_by_project, down_hosts
from plait.intent.cluster.deployed import Deployed, is_stored, read_deployed
from plait.intent.cluster.host_states import OneOffs
from plait.model.compose.applications import (
    Application,
    ApplicationService,
    Mode,
    by_application,
    hosts_of,
    running_ports,
)
from plait.model.compose.compose_projects import ProjectName, is_server, runs
from plait.model.compose.service_data import ServiceData
from plait.model.engines.container_records import EXITED, ContainerRecord
from plait.model.entities import Port
from plait.store.api import Reader


class PlacementRow(TypedDict):
    """A service with the hosts that it belongs to, runs on and has data on. Containers are NAME@HOST.

    `stopped`: its containers that have ended, are paused, or have never started, except a job's that have
    finished with 0. `differs`: "image" or "configuration", if its replicas differ in that.
    `data_paths`: the paths in its containers that have the data.
    """

    service: str
    mode: str
    belongs_to: list[str]
    runs_on: list[str]
    containers: list[str]
    data_on: list[str]
    data_paths: list[str]
    stopped: list[str]
    differs: list[str]


class ApplicationRow(TypedDict):
    """A Compose project with its services. A move places new services on the `default_hosts`.

    Unless it `is_placed`, only its hosts report it, and its `id` is its name.
    """

    name: str
    id: str
    project: str
    hosts: list[str]
    default_hosts: list[str]
    services: list[PlacementRow]
    is_placed: bool


class EndedPart(TypedDict):
    """A host with the containers that an end removes there."""

    host: str
    containers: list[str]


class EndedApplicationRow(ApplicationRow):
    """An application after its end, or after a dry run of that, and the parts that its hosts remove."""

    removes: list[EndedPart]


async def application_rows(intent: Intent, applications: Sequence[Application]) -> list[ApplicationRow]:
    return await rows_of(intent.store, applications, await read_deployed(intent.store, intent.project))


async def rows_of(
    store: Reader, applications: Collection[Application], deployed: Deployed
) -> list[ApplicationRow]:
    down, one_offs = await down_hosts(store), OneOffs([*deployed.containers.hosts.values()])
    of_projects = await container_ports_by_project(store, (one.project for one in applications))
    ports = {
        project: by_application(port for port in own if port.host not in down and not one_offs.has(port))
        for project, own in of_projects.items()
    }
    rows: list[ApplicationRow] = []
    for application in applications:
        key = ProjectName(application.project, application.name)
        with_ports = running_ports(application, ports[key.project].get(key.name, ()))
        services = deployed.services.get(key, {})
        is_placed = is_stored(application) and not application.is_ended
        rows.append(
            {
                "name": application.name,
                "id": application.id,
                "project": application.project,
                "hosts": sorted(application.hosts if is_placed else deployed.hosts.get(key, ())),
                "default_hosts": list(application.default_hosts),
                "services": [
                    _service_row(application, name, with_ports.get(name, ()), services.get(name, ()), down)
                    for name in sorted({*with_ports, *services})
                ],
                "is_placed": is_placed,
            }
        )
    return rows


def _service_row(
    application: Application,
    name: str,
    ports: Sequence[Port],
    records: Sequence[ContainerRecord],
    down: set[str],
) -> PlacementRow:
    """Only ports show the containers that have no record yet, and only records those without a port."""
    running = [record for record in records if runs(record) and record.host not in down]
    stopped = {f"{record.name}@{record.host}" for record in records if not runs(record)}
    ports = [port for port in ports if f"{port.shown_name}@{port.host}" not in stopped]
    is_job = not ports and not any(runs(record) or is_server(record) for record in records)
    unplaced = ApplicationService(name=name, mode=Mode.JOB if is_job else Mode.SERVER)
    service = application.service_named(name) or unplaced
    if service.mode is Mode.JOB:
        stopped -= {f"{one.name}@{one.host}" for one in records if one.state == EXITED and not one.exit_code}
    containers = {f"{port.shown_name}@{port.host}" for port in ports}
    data = ServiceData(application, name)
    return {
        "service": name,
        "mode": str(service.mode),
        "belongs_to": list(service.hosts),
        "runs_on": sorted({*hosts_of(ports), *(record.host for record in running)}),
        "containers": sorted(containers.union(f"{record.name}@{record.host}" for record in running)),
        "data_on": data.hosts,
        "data_paths": sorted({path for copy in data.current for path in copy.paths}),
        "stopped": sorted(stopped),
        "differs": sorted({what for differs in variants(running).values() for what in differs}),
    }
