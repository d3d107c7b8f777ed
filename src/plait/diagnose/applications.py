"""The problems of applications that the store shows. Each agent reports the containers of other hosts."""

from collections.abc import Iterator, Mapping, Sequence

from plait.intent.cluster.applications import container_ports
from plait.intent.cluster.host_states import HostState
from plait.model import fault_kinds
from plait.model.applications import (
    Application,
    ApplicationService,
    Mode,
    hosts_of,
    open_services,
    running_ports,
)
from plait.model.entities import Port, Problem
from plait.model.faults import Fault
from plait.model.policy import Group
from plait.store import keys
from plait.store.api import Item, Store
from plait.store.reads import read_all, readable


async def application_problems(
    store: Store, items: Mapping[str, Item], hosts: Sequence[HostState]
) -> list[Problem]:
    """Return the services that run nowhere, have no host, or are open in a closed application."""
    applications = list(readable(Application, items))
    dead = {state.host.name for state in hosts if not state.alive and not state.host.is_unattended}
    problems: list[Problem] = []
    for project in {application.project for application in applications}:
        ports = [port for port in await container_ports(store, project) if port.host not in dead]
        records = await read_all(store, {keys.group(id) for port in ports for id in port.groups})
        groups = list(readable(Group, records))
        for application in (each for each in applications if each.project == project):
            faults = _faults(application, ports, groups)
            problems += (fault.of(Application.kind, application.name, project) for fault in faults)
    return problems


def _faults(application: Application, ports: Sequence[Port], groups: Sequence[Group]) -> Iterator[Fault]:
    named = {"application": application.name, "options": application.project_option}
    stopped = []
    for name, own in running_ports(application, ports).items():
        service = application.service_named(name) or ApplicationService(name=name)
        if service.hosts and service.mode is Mode.SERVER and not own:
            stopped.append(service)
        elif not service.hosts and service.mode is not Mode.OPTIONAL:
            runs_on = hosts_of(own)
            if not runs_on or not {*runs_on} <= {*application.default_hosts}:
                where = f"on {', '.join(runs_on)}" if runs_on else "nowhere"
                yield fault_kinds.SERVICE_UNPLACED(service=name, where=where, **named)
    if stopped and not any(running_ports(application, ports).values()):
        yield fault_kinds.APPLICATION_DOWN(hosts=", ".join(sorted(application.hosts)), **named)
    else:
        for service in stopped:
            yield fault_kinds.SERVICE_STOPPED(service=service.name, hosts=", ".join(service.hosts))
    for name in open_services(application, ports, groups):
        yield fault_kinds.SERVICE_OPEN(service=name, **named)
