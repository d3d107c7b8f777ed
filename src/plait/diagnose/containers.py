"""The hosts' reports of their containers, and their meaning for the load balancers that labels declare."""

import re
import shlex
from collections.abc import Iterable, Mapping, Sequence

from msgspec.structs import replace

from plait.intent.cluster.containers import Containers, dated
from plait.intent.cluster.host_states import HostState, OneOffs
from plait.model.compose.applications import Application, project_option
from plait.model.compose.compose_projects import runs
from plait.model.engines.container_records import SENDS_LOGS, TURN_ON_LOGS
from plait.model.entities import Declarer, Port, Problem, RunState, ServiceReport
from plait.model.health import causes, fault_kinds
from plait.model.health.faults import Fault
from plait.model.messages import abridged
from plait.model.services import Service
from plait.reach.api import all_upgraded

_LOGS = re.compile(r"'plait logs [^ '@]+(?:@([^ ']+))?")


class ContainerReports:
    """The reports of the live hosts. Each speaks only for itself. `silent`: all other hosts.

    `services`: by host, and then by project and workload. A host is missing if its agent can't ask
    Docker. `failures`: by host, project and workload.
    """

    def __init__(self, hosts: Sequence[HostState]) -> None:
        self.healths = {state.host.name: state.health for state in hosts if state.alive and state.health}
        self.silent = [state.host.name for state in hosts if state.host.name not in self.healths]
        self.one_offs = OneOffs(hosts)
        self.services: dict[str, dict[tuple[str, str], ServiceReport]] = {}
        self.failures: dict[tuple[str, str, str], Problem] = {}
        self._declarers: dict[str, list[tuple[str, Declarer]]] = {}
        for host, health in self.healths.items():
            if (services := health.containers.services) is not None:
                self.services[host] = {(report.project, report.workload): report for report in services}
            for declarer in health.containers.declarers:
                self._declarers.setdefault(declarer.service, []).append((host, declarer))
            for problem in health.problems:
                service, _, subjects_host = problem.subject.rpartition("@")
                if problem.kind == Application.kind and problem.project and subjects_host == host:
                    self.failures[host, problem.project, f"{problem.name}/{service}"] = problem

    def state(self, host: str, project: str, workload: str) -> RunState | None:
        """Return None for a service that the host does not report."""
        report = self.services.get(host, {}).get((project, workload))
        return report.state if report else None

    def of_empty(self, service: Service, fault: Fault) -> Problem:
        """Return the problem of a label's service without backends.

        It is a notice if each of its containers was stopped, is a one-off, or is reported as a failure.
        """
        declarers = [
            (host, declarer)
            for host, declarer in self._declarers.get(service.id, ())
            if not self.one_offs.has_named(host, declarer.container)
        ]
        names: dict[str, list[str]] = {}
        for host, declarer in declarers:
            report = self.services.get(host, {}).get((service.project, declarer.workload))
            is_idle = report is None or declarer.container in report.idle
            names.setdefault(host, []).extend([declarer.container] * is_idle)
        remedy = start_remedy(names) or "start the containers whose labels declare it"
        problem = fault.with_remedy(remedy).of(Service.kind, service.name, service.project)
        if service.id not in self._declarers:
            return replace(problem, causes=(causes.on_hosts(*self.silent),))
        located = [(host, service.project, declarer.workload) for host, declarer in declarers]
        at_rest = RunState.STOPPED, RunState.STARTING
        return replace(
            problem,
            is_notice=all(key in self.failures or self.state(*key) in at_rest for key in located),
            causes=tuple(causes.in_workload(project, workload, host) for host, project, workload in located),
        )

    def of_unready(self, problem: Problem, ports: Iterable[Port | None]) -> Problem:
        """Return the problem of a service whose backends wait for Docker's health check, or are paused."""
        located = [
            (port.host or "", port.project, port.workload or "") if port else ("", "", "") for port in ports
        ]
        return replace(
            problem,
            is_notice=all(key in self.failures or self.state(*key) is RunState.STOPPED for key in located),
            is_planned=all(self.state(*key) for key in located),
        )


def container_problems(containers: Containers) -> list[Problem]:
    """Return the problems of the failing containers outside of Compose's services.

    A job's runs share one, and so do the tasks of a swarm's service.
    """
    if not all_upgraded(state.live for state in containers.hosts.values() if state.live):
        return []
    problems = {}
    for record in sorted(filter(lambda one: one.is_failing, containers.records), key=lambda one: one.since):
        if record.project and containers.is_current(record) and (record.is_one_off or not record.application):
            name, which = record.name, "it"
            fails = "keeps restarting" if runs(record) else "has failed"
            if record.application:
                name, which = f"{record.application}/{record.service}", f"its hook or job {record.name!r}"
            elif record.service:
                name, which, fails = record.service, "its tasks", "keep crashing"
            fault = fault_kinds.CONTAINER_FAILING(
                which=which,
                fails=fails,
                reason=dated(record.last_end) if record.last_end or runs(record) else "it can't start",
                container=shlex.quote(record.name),
                host=record.host,
                options=project_option(record.project),
            ).caused_by(causes.in_workload(record.project, name, record.host))
            problem = fault.of("container", name, record.project, seen_by=record.host)
            problems[record.project, name, record.host] = problem
    return list(problems.values())


def with_logs_turned_on(problem: Problem, hosts: Iterable[HostState]) -> Problem:
    """Return a problem whose remedy, if it names `plait logs`, also turns on the logs that are off."""
    if (command := _LOGS.search(problem.remedy)) is None or not problem.text.endswith(problem.remedy):
        return problem
    located = {
        scope for cause in problem.causes for scope in cause if scope.startswith(causes.host_scope(""))
    }
    scopes = causes.on_hosts(command[1]) or located
    off = [
        state.host.name
        for state in hosts
        if state.live and state.health and not state.agentless and SENDS_LOGS not in state.live.abilities
        if not scopes or causes.host_scope(state.host.name) in scopes
    ]
    if not off:
        return problem
    where = f"on {off[0]}" if len(off) == 1 else f"on each host ({abridged(', '.join(off), 60)})"
    step = f"; for 'plait logs', {TURN_ON_LOGS.format(where=where)}"
    return replace(problem, text=problem.text + step, remedy=problem.remedy + step)


def start_remedy(containers: Mapping[str, Sequence[str]]) -> str:
    """Return the commands that start some containers, given by host; "" if there are no hosts.

    A host without any gets a deployment, which also runs the hooks.
    """
    commands = [
        f"'docker start {shlex.join(names)}' on {host}"
        if names
        else f"'plait docker move' in the project's folder on {host}"
        for host, names in containers.items()
    ]
    return f"run {' and '.join(commands)}" if commands else ""
