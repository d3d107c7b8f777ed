"""The problems of applications: the store shows which services run, and agents report their health."""

from collections.abc import Iterator, Mapping, Sequence, Set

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
from plait.model.entities import Health, Port, Problem
from plait.model.faults import Fault
from plait.model.policy import Group
from plait.model.service_data import GUIDE, ServiceData
from plait.store import keys
from plait.store.api import Item, Store
from plait.store.reads import read_all, readable

_RESTORE_FIRST = f"; a new machine needs the data first ({GUIDE})"


async def application_problems(
    store: Store, items: Mapping[str, Item], hosts: Sequence[HostState], held: Set[str]
) -> list[Problem]:
    """Return the services that fail, are stopped, have no host, or are open in a closed application.

    The store can't show which services run on a `held` host.
    """
    applications = list(readable(Application, items))
    dead = {state.host.name for state in hosts if state.is_down} - held
    healths = {state.host.name: state.health for state in hosts if state.alive and state.health}
    problems: list[Problem] = []
    for project in {application.project for application in applications}:
        ports = [port for port in await container_ports(store, project) if port.host not in dead]
        records = await read_all(store, {keys.group(id) for port in ports for id in port.groups})
        groups = list(readable(Group, records))
        for application in (each for each in applications if each.project == project):
            reported = list(_reported(application, healths))
            # A container in a crash loop has no port between its runs, which is no second problem.
            explained = {problem.subject for problem in reported}
            explained.update(_deploying(application, healths))
            for host in held:
                explained.update(f"{service}@{host}" for service in application.services_of(host))
            problems += reported
            problems += _stopped_replicas(application, ports, healths.keys(), explained)
            faults = _faults(application, ports, groups, explained)
            problems += (fault.of(Application.kind, application.name, project) for fault in faults)
    return problems


def _reported(application: Application, healths: Mapping[str, Health]) -> Iterator[Problem]:
    """Yield the reports of the application's own hosts. Those of other hosts do not count."""
    wanted = Application.kind, application.project, application.name
    for host in sorted(application.hosts & healths.keys()):
        for problem in healths[host].problems:
            if (problem.kind, problem.project, problem.name) == wanted and problem.subject.endswith(
                f"@{host}"
            ):
                yield problem


def _deploying(application: Application, healths: Mapping[str, Health]) -> Iterator[str]:
    """Yield the replicas that Compose is replacing, as SERVICE@HOST."""
    for service in application.services:
        for host in service.hosts:
            if host in healths and application.workload(service.name) in healths[host].deploying:
                yield f"{service.name}@{host}"


def _stopped_replicas(
    application: Application, ports: Sequence[Port], reporting: Set[str], explained: Set[str]
) -> Iterator[Problem]:
    """Yield the servers that run on only some of their hosts. A host without a report is its own problem."""
    running = running_ports(application, ports)
    for service in application.services:
        runs_on = hosts_of(running[service.name])
        if service.mode is not Mode.SERVER or not (runs_on or _is_explained(service, explained)):
            continue
        for host in service.hosts:
            fault = fault_kinds.REPLICA_STOPPED(service=service.name, host=host)
            if host in reporting and host not in runs_on and fault.subject not in explained:
                yield fault.of(Application.kind, application.name, application.project, seen_by=host)


def _is_explained(service: ApplicationService, explained: Set[str]) -> bool:
    """`explained` has the replicas that fail or are being replaced, as SERVICE@HOST."""
    return any(f"{service.name}@{host}" in explained for host in service.hosts)


def _faults(
    application: Application, ports: Sequence[Port], groups: Sequence[Group], explained: Set[str]
) -> Iterator[Fault]:
    named = {"application": application.name, "options": application.project_option}
    stopped = []
    for name, own in running_ports(application, ports).items():
        service = application.service_named(name) or ApplicationService(name=name)
        data = ServiceData(application, name)
        if data.is_left_behind and (service.hosts or (not own and service.mode is not Mode.OPTIONAL)):
            hosts, former = ", ".join(service.hosts) or "no host", " ".join(data.hosts)
            yield fault_kinds.DATA_LEFT_BEHIND(service=name, hosts=hosts, former=former, **named)
        elif (
            service.hosts
            and service.mode is Mode.SERVER
            and not own
            and not _is_explained(service, explained)
        ):
            stopped.append(service)
        elif not service.hosts and service.mode is not Mode.OPTIONAL:
            runs_on = hosts_of(own)
            if not runs_on or not {*runs_on} <= {*application.default_hosts}:
                where = f"on {', '.join(runs_on)}" if runs_on else "nowhere"
                yield fault_kinds.SERVICE_UNPLACED(service=name, where=where, **named)
    if stopped and not explained and not any(running_ports(application, ports).values()):
        # Deleting the application would end the guard of its data.
        details = f", or run 'plait application delete {application.name}{application.project_option}'"
        if application.data_copies:
            details = _RESTORE_FIRST
        yield fault_kinds.APPLICATION_DOWN(hosts=", ".join(sorted(application.hosts)), details=details)
    else:
        for service in stopped:
            details = _RESTORE_FIRST if ServiceData(application, service.name).current else ""
            yield fault_kinds.SERVICE_STOPPED(
                service=service.name, hosts=", ".join(service.hosts), details=details
            )
    for name in open_services(application, ports, groups):
        yield fault_kinds.SERVICE_OPEN(service=name, **named)
