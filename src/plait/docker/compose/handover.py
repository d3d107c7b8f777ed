"""The data that a move takes over from another machine (`model/service_data.py`). Pure.

Rule 1: a service does not start while a live former host runs it, also under a former name.
Rule 2: each path with data needs files here. They count as its copy only if the service has never been here,
and they are outside the project's folder. Anything else needs the user's `--accept-data` for that path.
Rule 3: a dead host's service gets no further copy unasked, because that host may return.
Rule 4: after the first deployment, a further copy that is empty or outdated needs `--accept-data SERVICE`.
Rule 5: one refusal has the findings of all services. Its command accepts no path for which a copy is enough.
"""

import shlex
from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from plait.docker.compose.facts import ClusterFacts, LocalMount, Project
from plait.docker.compose.request import Request
from plait.model.applications import Application, DataContents, DataCopy, DataMount, Machine
from plait.model.checks import Invalid
from plait.model.messages import Message
from plait.model.service_data import GUIDE, ServiceData


class Handover(NamedTuple):
    """`former`: where the data has been, in words. `is_separate`: that copy stays.

    `evidence`: a line for each path. `has_data`: it has more than text files and empty mounts.
    """

    service: str
    machine: Machine
    former: str
    is_separate: bool = False
    evidence: tuple[str, ...] = ()
    has_data: bool = True


class Finding(NamedTuple):
    """A reason for a refusal. `word`: the value of `--accept-data` that it needs even after a copy."""

    service: str
    message: Message
    word: str = ""


class DataRefusal(Invalid):
    """The refusal of rule 5. The command prints the `lines` before it."""

    def __init__(self, findings: Sequence[Finding], request: Request) -> None:
        self.lines = [finding.message for finding in findings]
        self.retry = request.accepting(finding.word for finding in findings if finding.word)
        services = ", ".join(dict.fromkeys(finding.service for finding in findings))
        super().__init__(
            f"nothing has changed, because of the data of {services}",
            f"do what each line above says ({GUIDE}), and then run '{self.retry.command()}'",
        )


class DataPath(NamedTuple):
    """A `recorded` mount, the same one in this host's files, and the contents `here`."""

    recorded: DataMount
    mount: LocalMount | None
    here: DataContents | None

    @property
    def path(self) -> str:
        return (self.mount or self.recorded).path

    @property
    def is_empty(self) -> bool:
        return self.here is None or self.here.is_empty

    @property
    def has_data(self) -> bool:
        """Whether the former host may have data there."""
        if self.recorded.contents is not None and self.recorded.contents.is_empty:
            return False
        if self.mount is None or self.here is None or self.is_empty:
            return True
        return self.mount.is_writable and self.here.is_data

    @property
    def needs_copy(self) -> bool:
        return self.has_data and not (self.here and self.here.is_remote)

    def evidence(self, former: str) -> str:
        return f"here {self.here or 'no files'}; on {former} {self.recorded.contents or 'not recorded'}"


def data_paths(project: Project, service: str, recorded: Sequence[DataMount]) -> list[DataPath]:
    mounts = ((mount, project.counterpart(service, mount)) for mount in recorded)
    return [DataPath(mount, own, own and project.contents(own.location)) for mount, own in mounts]


def advice(service: str, path: str, mount: LocalMount | None, *, has_been_there: bool) -> tuple[str, str]:
    """Return the remedy for a path under rule 2, and the value of `--accept-data` that a copy still needs."""
    word = f"{service}:{path}"
    if mount is None or not mount.source:
        return "name a volume for it and copy it, or the command below goes on without these files", word
    hint = " (a mount with ':ro' is no data)" if "/" in mount.source else ""
    if has_been_there or mount.is_in_project:
        return f"copy it first if you need it, because the command below accepts even no files{hint}", word
    return f"copy it, or add '--accept-data {shlex.quote(word)}' to start without it{hint}", ""


def handovers(
    project: Project, cluster: ClusterFacts, placed: Application, wanted: Collection[str], request: Request
) -> list[Handover]:
    """Return those that the `wanted` services need before they start. Raises DataRefusal."""
    taken, findings = [], list[Finding]()
    for name in sorted(wanted):
        arrival = _Arrival(project, cluster, request, _data_of(project, cluster, placed, name))
        data, machine = arrival.data, arrival.machine
        if data.is_further_host(machine.host):
            begins = data.needs_move(machine) and not _has_no_data_here(project, name)
            if name not in request.accepted_data:
                findings += arrival.as_further_copy(begins=begins)
            if begins and ServiceData(placed, name).current:
                taken.append(arrival.handover()._replace(is_separate=True))
        elif data.needs_handover(machine):
            findings += (*arrival.while_running(), *arrival.of_paths(arrival.paths))
            taken.append(arrival.handover())
        elif project.agent and project.config.name not in (project.agent.moved or ()) and not project.own:
            # A disk image may have given a reinstalled machine the former one's id.
            findings += arrival.of_paths([path for path in arrival.paths if path.is_empty])
    if findings:
        raise DataRefusal(findings, request)
    return taken


def warnings(
    project: Project, placed: Application, wanted: Collection[str], request: Request
) -> Iterator[str]:
    """Yield the accepted paths that no service has, and the volumes that the files have replaced."""
    for name in sorted(wanted):
        recorded = ServiceData(placed, name).mounts
        known = {mount.path for mount in recorded} | {mount.path for mount in project.mounts(name)}
        for path in sorted(request.accepted_paths(name) - known):
            yield f"--accept-data has no effect on {path!r}, because {name!r} has no data at that path"
        for former in recorded:
            mount = project.counterpart(name, former)
            if former.source and mount and mount.source != former.source:
                yield f"the files give {name!r} {mount.recorded}, but its data there was in {former.source}"


def _data_of(project: Project, cluster: ClusterFacts, placed: Application, name: str) -> ServiceData:
    """Without a record, the data is where the service has ports. An older or a dead agent writes none."""
    data, paths = ServiceData(placed, name), tuple(mount.path for mount in project.data_mounts(name))
    if data.current or not paths or any(container.has_run for container in project.containers_of([name])):
        return data
    hosts = cluster.runs_on.get(name, ())
    first_hosts = ServiceData(cluster.stored, name).service.hosts
    copies = tuple(
        DataCopy(service=name, host=host, machine_id="", paths=paths, first_hosts=first_hosts)
        for host in hosts
    )
    return ServiceData(replace(placed, data_copies=copies), name)


def _has_no_data_here(project: Project, name: str) -> bool:
    """Hosts may have different files. Only a container shows the volumes of its image."""
    containers = project.containers_of([name])
    return bool(containers) and not (project.data_mounts(name) or any(c.data_mounts for c in containers))


class _Arrival(NamedTuple):
    """A service that is to start on this host."""

    project: Project
    cluster: ClusterFacts
    request: Request
    data: ServiceData

    @property
    def machine(self) -> Machine:
        return self.project.machine(self.cluster.host)

    @property
    def former(self) -> str:
        return self.data.whereabouts(self.machine) or f"the machine that was {self.cluster.host} before"

    @property
    def paths(self) -> list[DataPath]:
        return data_paths(self.project, self.data.name, self.data.mounts)

    @property
    def has_data(self) -> bool:
        return not self.paths or any(path.has_data for path in self.paths)

    def handover(self) -> Handover:
        evidence = tuple(f"{path.path}: {path.evidence(self.former)}" for path in self.paths)
        return Handover(self.data.name, self.machine, self.former, evidence=evidence, has_data=self.has_data)

    def while_running(self) -> Iterator[Finding]:
        """Apply rule 1. Hosts may have different files, so the user can deny that a service was renamed."""
        data, name = self.data, self.data.name
        if not self.has_data:
            return
        if hosts := ", ".join(sorted(self.cluster.live_hosts(name) - {*data.service.hosts})):
            problem = f"service {name!r} still runs on {hosts}, with its data"
            yield Finding(
                name, Message(problem, f"first run '{self.request.other().command('--remove', name)}' there")
            )
        for other in () if name in self.request.accepted_data else data.other_names:
            if hosts := ", ".join(sorted(self.cluster.live_hosts(other))):
                problem = f"service {name!r} has the volumes of {other!r}, which still runs on {hosts}"
                remedy = (
                    f"first run '{self.request.other().command('--remove-orphans')}' there with these files"
                )
                yield Finding(
                    name, Message(problem, f"{remedy}; for separate data, add '--accept-data {name}'")
                )

    def of_paths(self, paths: Sequence[DataPath]) -> Iterator[Finding]:
        """Apply rule 2."""
        data, name = self.data, self.data.name
        has_been_here = data.needs_handover(self.machine) and bool(
            data.copy_on(self.machine) or self.project.containers_of([name, *data.other_names])
        )
        for path in paths:
            if not path.needs_copy or self.request.accepts(name, path.path):
                continue
            remedy, word = advice(name, path.path, path.mount, has_been_there=has_been_here)
            if path.mount is None or not path.mount.source:
                state = f"the files name no volume for {path.path!r}"
            elif path.is_empty:
                state = f"{path.mount.recorded} is empty here"
                if word and not path.mount.is_in_project:
                    remedy, word = f"copy it, and only then add '--accept-data {shlex.quote(word)}'", ""
            elif word:
                state = f"{path.mount.recorded} may be an older or separate copy"
            else:
                continue
            problem = f"the data of service {name!r} is on {self.former}, and {state}"
            yield Finding(name, Message(f"{problem} ({path.evidence(self.former)})", remedy), word)

    def as_further_copy(self, *, begins: bool) -> Iterator[Finding]:
        """Apply rules 3 and 4."""
        data, name, application = self.data, self.data.name, self.data.application
        hosts, separate = (
            ", ".join(data.hosts),
            f"for separate copies under one name, add '--accept-data {name}'",
        )
        if {*data.hosts} <= {*self.cluster.down} and self.has_data:
            place = f"{application.name} {name} {self.cluster.host}{application.project_option}"
            problem = f"service {name!r} also belongs to {hosts}, which is down and has its data"
            remedy = f"to replace that host, run 'plait application place {place}'"
        elif begins and (state := self._state_of_further_copy()):
            paths = ", ".join(repr(path.path) for path in self.paths if path.needs_copy)
            problem = f"service {name!r} stays on {hosts}, and would get an {state} copy here ({paths})"
            remedy = f"to move it, first run '{self.request.other().command('--remove', name)}' there"
        else:
            return
        yield Finding(name, Message(problem, f"{remedy}; {separate}"))
        yield from self.of_paths(self.paths)

    def _state_of_further_copy(self) -> str:
        is_outdated = self.data.copy_on(self.machine) is not None
        if self.data.name in self.project.running and not is_outdated:
            return ""
        has_run = any(container.has_run for container in self.project.containers_of([self.data.name]))
        paths = [path for path in self.paths if path.needs_copy]
        if any(path.is_empty for path in paths):
            return "empty"
        return "outdated" if paths and (is_outdated or has_run) else ""
