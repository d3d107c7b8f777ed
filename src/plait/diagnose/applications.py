"""The problems of Compose projects: the failures that hosts report, and the placements that are not in force.

Rule 1: Docker says whether a service runs. On a host that does not report that, as just after the start of
its agent, the ports and the last records of the containers count.
Rule 2: a placed server that does not run is one problem. If it has failed, that problem has the reason.
Rule 3: the problem is planned if the owner has stopped or removed the server's containers.
Rule 4: while a server is stopped on purpose, the unhealthy and restarting containers of its project are
planned, too, because they may only lack that server.
Rule 5: the parts that an end concerns are only one notice. All others are watched, also beside that end.
"""

import time
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set

from msgspec.structs import replace

from plait.diagnose.containers import ContainerReports, start_remedy
from plait.diagnose.idle_services import IdleServices
from plait.intent.cluster.applications import container_ports_by_project, ending_hosts
from plait.intent.cluster.containers import Containers
from plait.intent.cluster.host_states import HostState
from plait.model.compose.applications import (
    Application,
    ApplicationService,
    Machine,
    Mode,
    by_application,
    hosts_of,
    open_services,
    running_ports,
)
from plait.model.compose.compose_projects import UNWATCHED, ProjectName, runs
from plait.model.compose.service_data import GUIDE, ServiceData
from plait.model.compose.volumes import separate_copies
from plait.model.engines.container_records import ContainerRecord
from plait.model.entities import Port, Problem, RunState, ServiceReport
from plait.model.health import causes, fault_kinds
from plait.model.health.faults import Fault
from plait.model.messages import Message
from plait.model.security.policy import Group
from plait.reach.api import all_upgraded
from plait.store import keys
from plait.store.api import Item, Store
from plait.store.reads import read_all, readable

_RESTORE_FIRST = f"; a new machine needs the data first ({GUIDE})"
_SERVERS = (Mode.SERVER, Mode.UNSEEN)


async def application_problems(
    store: Store,
    items: Mapping[str, Item],
    hosts: Sequence[HostState],
    containers: Containers,
    held: Set[str],
) -> list[Problem]:
    """Return the services that fail, are stopped, have no host, or are open in a closed application.

    The store can't show which services run on a `held` host.
    """
    stored, reports = list(readable(Application, items)), ContainerReports(hosts)
    applications = [application for application in stored if not application.is_ended]
    dead = {state.host.name for state in hosts if state.is_down} - held
    placed = {(application.project, application.name) for application in applications}
    ended = [one for one in stored if one.has_end]
    ends = list(zip(ended, await ending_hosts(store, ended, containers.records), strict=True))
    ending = {(host, of, one.name) for one, at in ends for host in at for of in (one.project, UNWATCHED)}
    watched = [one for one in containers.records if (one.host, one.project, one.application) not in ending]
    idle = IdleServices(containers._replace(records=watched), applications, reports, time.time())
    problems = [
        _beside_stopped(failure, idle.just_stopped(key))
        for (host, project, _), failure in reports.failures.items()
        if (key := ProjectName(project, failure.name)) not in placed and (host, *key) not in ending
    ]
    problems += [
        fault_kinds.APPLICATION_ENDING(hosts=", ".join(at)).of(Application.kind, one.name, one.project)
        for one, at in ends
        if at
    ]
    problems += idle.notices()
    is_upgrading = not all_upgraded(state.live for state in hosts if state.live)
    # An older agent does not correct the records of its successor.
    outdated = dead | {state.host.name for state in hosts if state.live and not state.live.is_upgraded}
    running = defaultdict[ProjectName, list[ContainerRecord]](list)
    for record in containers.records:
        if runs(record) and not (record.host in outdated or record.unseen_since or record.is_one_off):
            running[ProjectName(record.project, record.application)].append(record)
    projects = sorted({application.project for application in applications})
    for project, ports in (await container_ports_by_project(store, projects)).items():
        ports = [port for port in ports if port.host not in dead and not reports.one_offs.has(port)]
        records = await read_all(store, {keys.group(id) for port in ports for id in port.groups})
        groups, ports_of = {group.id: group for group in readable(Group, records)}, by_application(ports)
        for application in (each for each in applications if each.project == project):
            key, own = ProjectName(project, application.name), ports_of.get(application.name, ())
            deployment = _Deployment(application, reports, own, held, running[key])
            problems += (replace(one, is_notice=is_upgrading) for one in deployment.of_separate_copies())
            problems += deployment.problems(idle.just_stopped(key))
            own_groups = (groups[id] for port in own for id in port.groups if id in groups)
            for name in open_services(application, own, own_groups):
                problems.append(
                    deployment.problem(fault_kinds.SERVICE_OPEN(service=name, **deployment.named))
                )
    return problems


def _beside_stopped(failure: Problem, stopped: Iterable[str]) -> Problem:
    """Apply rule 4."""
    if failure.code == fault_kinds.SERVICE_FAILED.code or not (names := sorted({*stopped})):
        return failure
    problem = Message.ending_in(failure.text, failure.remedy).problem
    cause = f"{', '.join(map(repr, names))} {'are' if names[1:] else 'is'} stopped"
    return replace(failure, text=f"{problem}, while {cause}: {failure.remedy}", is_planned=True)


class _Deployment:
    """An application beside its ports and its running containers."""

    def __init__(
        self,
        application: Application,
        reports: ContainerReports,
        ports: Sequence[Port],
        held: Set[str],
        running: Iterable[ContainerRecord],
    ) -> None:
        self.named = {"application": application.name, "options": application.project_option}
        self._application, self._reports, self._held = application, reports, held
        self._recorded = {(one.service, one.host) for one in running}
        self._ports = running_ports(application, ports)
        self._services = [
            application.service_named(name) or ApplicationService(name=name) for name in self._ports
        ]
        self._failures = {
            (workload.partition("/")[2], host): failure
            for (host, project, workload), failure in reports.failures.items()
            if (project, failure.name) == (application.project, application.name)
            and not (failure.code == fault_kinds.SERVICE_FAILED.code and self._is_barred(workload, host))
        }
        self._runs_on = {service.name: self._hosts_running(service) for service in self._services}

    @property
    def _is_removed(self) -> bool:
        """Whether it has no container. Its end also ends the guard of its data, so that must not be lost."""
        hosts = self._application.hosts
        if any(self._runs_on.values()) or any(map(self._may_lack_data, self._services)):
            return False
        return hosts.isdisjoint(self._reports.silent) and not any(map(self._reports_of, hosts))

    def problem(self, fault: Fault) -> Problem:
        return fault.of(Application.kind, self._application.name, self._application.project)

    def problems(self, just_stopped: Iterable[str]) -> Iterator[Problem]:
        absent = []
        for service in self._services:
            if problem := self._of_placement(service):
                yield problem
            elif self._runs_on[service.name]:
                yield from self._of_replicas(service)
            elif self._missing_on(service):
                absent.append(service)
        planned = (one.name for one in absent if self._is_planned(one, self._missing_on(one)))
        failures = list(self._of_failures(absent, {*planned, *just_stopped}))
        yield from failures
        stopped = [one for one in absent if not any((one.name, host) in self._failures for host in one.hosts)]
        if stopped and not failures and not any(self._runs_on.values()):
            hosts = sorted(self._application.hosts)
            end = "; if it is gone for good, run 'plait application end {application}{options}'"
            details = end.format(**self.named) if self._is_removed else ""
            fault = fault_kinds.APPLICATION_DOWN(hosts=", ".join(hosts), details=details)
            yield self._of_stopped(fault, stopped, hosts)
            return
        for service in stopped:
            fault = fault_kinds.SERVICE_STOPPED(
                service=service.name, hosts=", ".join(service.hosts), **self.named
            )
            yield self._of_stopped(fault, [service], service.hosts)

    def of_separate_copies(self) -> Iterator[Problem]:
        for services, hosts, volumes in separate_copies(self._application, self._runs_on):
            yield self.problem(
                fault_kinds.SEPARATE_DATA(
                    hosts=" and ".join(hosts),
                    volumes=", ".join(map(repr, volumes)),
                    services=", ".join(map(repr, services)),
                    service=services[0],
                    host=next(host for host in self._runs_on[services[0]] if host in hosts),
                )
            )

    # -- rule 1

    def _state(self, service: ApplicationService, host: str) -> RunState | None:
        return self._reports.state(host, self._application.project, self._application.workload(service.name))

    def _reports_of(self, host: str) -> list[ServiceReport]:
        own = self._application.project, self._application.name
        reports = self._reports.services.get(host, {}).values()
        return [report for report in reports if (report.project, report.application) == own]

    def _hosts_running(self, service: ApplicationService) -> list[str]:
        with_port = hosts_of(self._ports[service.name])

        def runs_on(host: str) -> bool:
            if host in self._reports.services:
                return self._state(service, host) in (RunState.RUNNING, RunState.STARTING)
            health, failure = self._reports.healths.get(host), self._failures.get((service.name, host))
            is_deploying = health is not None and self._application.workload(service.name) in health.deploying
            is_looping = failure is not None and failure.code == fault_kinds.SERVICE_RESTARTS.code
            is_seen = host in with_port or (service.name, host) in self._recorded
            return is_seen or host in self._held or is_deploying or is_looping

        return sorted(filter(runs_on, {*service.hosts, *with_port}))

    def _missing_on(self, service: ApplicationService) -> list[str]:
        """Return the hosts on which a server is known not to run."""
        hosts = service.hosts if service.mode in _SERVERS else ()
        known = (host for host in hosts if service.mode is Mode.SERVER or host in self._reports.services)
        return [host for host in known if host not in self._runs_on[service.name]]

    # -- rules 2 and 3

    def _of_placement(self, service: ApplicationService) -> Problem | None:
        name, runs_on = service.name, self._runs_on[service.name]
        data, is_needed = ServiceData(self._application, name), service.mode is not Mode.OPTIONAL
        if data.is_left_behind and (service.hosts or (is_needed and not runs_on)):
            hosts, former = ", ".join(service.hosts) or "no host", " ".join(data.hosts)
            fault = fault_kinds.DATA_LEFT_BEHIND(service=name, hosts=hosts, former=former, **self.named)
            return self.problem(fault.caused_by(causes.on_hosts(*service.hosts, *data.hosts)))
        if service.hosts or not is_needed or (runs_on and {*runs_on} <= {*self._application.default_hosts}):
            return None
        kind, details = "service", f", and runs on {', '.join(runs_on)}" if runs_on else ", and runs nowhere"
        if service.mode is Mode.JOB and not runs_on:  # No container shows whether it runs at times.
            kind, details = "job", ""
        fault = fault_kinds.SERVICE_UNPLACED(kind=kind, service=name, details=details, **self.named)
        return self.problem(fault)

    def _of_replicas(self, service: ApplicationService) -> Iterator[Problem]:
        """A host without a report is its own problem."""
        for host in self._missing_on(service):
            if host in self._reports.healths and (service.name, host) not in self._failures:
                fault = fault_kinds.REPLICA_STOPPED(service=service.name, host=host, **self.named)
                yield replace(self._of_stopped(fault, [service], [host]), seen_by=host)

    def _of_failures(self, absent: Sequence[ApplicationService], stopped: Set[str]) -> Iterator[Problem]:
        """A running service may fail for lack of an `absent` one, so maintenance of that host covers it."""
        lacking = causes.on_hosts(*sorted({host for service in absent for host in service.hosts}))
        for (name, host), failure in self._failures.items():
            service = self._application.service_named(name) or ApplicationService(name=name)
            if failure.code != fault_kinds.SERVICE_FAILED.code:
                yield _beside_stopped(replace(failure, causes=(lacking,) if lacking else ()), stopped)
            elif service in absent:
                yield replace(failure, code=fault_kinds.SERVICE_STOPPED.code, subject=name)
            elif host in self._missing_on(service):
                yield replace(failure, code=fault_kinds.REPLICA_STOPPED.code, is_warning=True)
            else:
                yield failure

    def _of_stopped(
        self, fault: Fault, services: Sequence[ApplicationService], hosts: Sequence[str]
    ) -> Problem:
        """Return the problem of servers that don't run on some hosts, with the remedy for their state."""
        missing = [
            (service, host) for service in services for host in self._missing_on(service) if host in hosts
        ]
        names = {(service.name, host) for service, host in missing}
        idle = {
            host: [report.idle for report in self._reports_of(host) if (report.service, host) in names]
            for host in hosts
        }
        if any(map(self._may_lack_data, services)):
            fault = fault.with_remedy(fault.remedy + _RESTORE_FIRST)
        elif sum(map(len, idle.values())) == len(missing):
            started = {host: sum(own, ()) if all(own) else () for host, own in idle.items() if own}
            fault = fault.with_remedy(start_remedy(started))
        is_planned = all(self._is_planned(service, [host]) for service, host in missing)
        located = (causes.on_hosts(host) for host in sorted({host for _, host in missing}))
        return replace(self.problem(fault.caused_by(*located)), is_planned=is_planned)

    def _is_planned(self, service: ApplicationService, hosts: Iterable[str]) -> bool:
        """Whether its owner has stopped or removed a service on all of these hosts."""
        return all(
            host in self._reports.services and self._state(service, host) is not RunState.ENDED
            for host in hosts
        )

    def _is_barred(self, workload: str, host: str) -> bool:
        """Whether a service or its data belongs to another machine, so that nobody is to start it here."""
        data = ServiceData(self._application, workload.partition("/")[2])
        machine = Machine(host, self._reports.healths[host].containers.machine_id)
        return data.service.is_refused_on(host) or data.needs_handover(machine)

    def _may_lack_data(self, service: ApplicationService) -> bool:
        """Whether a machine with the service's data does not report, or was replaced by another one."""
        for copy in ServiceData(self._application, service.name).current:
            health = self._reports.healths.get(copy.host)
            if health is None or copy.machine_id not in ("", health.containers.machine_id):
                return True
        return False
