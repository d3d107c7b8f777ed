"""The data that a move takes over from another machine (`model/service_data.py`). Pure.

Rule 1: a service does not start while a live former host runs it, also under a former name.
Rule 2: each path with data needs files here. In the project's folder, or where the service has been before,
they have to be the ones that the former host recorded. Anything else needs `--accept-data` for that path.
Rule 3: a dead host's service gets no further copy unasked, because that host may return.
Rule 4: after the first deployment, a further copy that is empty or outdated needs `--accept-data SERVICE`.
Rule 5: one refusal has the findings of all services. Its command accepts no path that lacks its copy.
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
        retry = request.accepting(finding.word for finding in findings if finding.word)
        services = ", ".join(dict.fromkeys(finding.service for finding in findings))
        super().__init__(
            f"nothing has changed, because of the data of {services}",
            f"do what each line above says ({GUIDE}), and then run '{retry.command()}'",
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
        return self.mount.is_writable and (self.here.is_data or (self.recorded.contents or self.here).is_data)

    @property
    def is_equal(self) -> bool | None:
        """Whether this host has the recorded files; None if that is unknown."""
        here, there = (contents and contents.digest for contents in (self.here, self.recorded.contents))
        return here == there if here and there else None

    @property
    def needs_copy(self) -> bool:
        return self.has_data and not (self.here and self.here.is_remote)

    def evidence(self, former: str) -> str:
        both = f"here {self.here or 'no files'}; on {former} {self.recorded.contents or 'not recorded'}"
        differs = self.has_data and not self.is_empty and self.is_equal is False
        return f"{both}; the files or their dates DIFFER" if differs else both


def data_paths(project: Project, service: str, recorded: Sequence[DataMount]) -> list[DataPath]:
    """Compose reuses the anonymous volumes of a container that has stayed here."""
    used = project.mounts_in(project.containers_of([service]))
    anonymous, paths = {mount.path: mount.location for mount in used if not mount.source}, []
    for mount in recorded:
        own = project.counterpart(service, mount)
        location = (own and own.location) or anonymous.get(mount.path)
        paths.append(DataPath(mount, own, project.contents(location) if location else None))
    return paths


def advice(word: str, mount: LocalMount | None) -> str:
    """Return the remedy under rule 2. `word`: SERVICE:PATH."""
    option = f"'--accept-data {shlex.quote(word)}'"
    if mount is None or not mount.source:
        return f"name a volume for it and copy it, or start without it by {option}"
    return f"copy it, or add {option} to start without it{_hint(mount)}"


def _hint(mount: LocalMount) -> str:
    return " (a mount with ':ro' is no data)" if "/" in mount.source else ""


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
    """Yield the accepted paths that no service has, and the volumes that the files have replaced or moved."""
    for name in sorted(wanted):
        recorded = ServiceData(placed, name).mounts
        known = {mount.path for mount in recorded} | {mount.path for mount in project.mounts(name)}
        for path in sorted(request.accepted_paths(name) - known):
            yield f"--accept-data has no effect on {path!r}, because {name!r} has no data at that path"
        for former in recorded:
            mount = project.counterpart(name, former)
            if former.source and mount and mount.source != former.source:
                yield f"the files give {name!r} {mount.recorded}, but its data there was in {former.source}"
            elif mount and mount.path != former.path:
                yield Message(
                    f"the files give {name!r} {mount.recorded}, but its data was at {former.path!r}",
                    "make sure that it finds its data, because it may start empty",
                )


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
            if not path.needs_copy or path.is_equal or self.request.accepts(name, path.path):
                continue
            mount, word = path.mount, f"{name}:{path.path}"
            remedy, may_be_own = advice(word, mount), has_been_here or (mount and mount.is_in_project)
            former = path.recorded.contents
            if mount is None or not mount.source:
                state = f"the files name no volume for {path.path!r}"
            elif not (may_be_own or path.is_empty):
                continue
            elif self.cluster.live_hosts(name) and not path.is_empty:
                state, word = f"{mount.recorded} may be an older or separate copy", ""
                remedy = f"copy it after the service has stopped{_hint(mount)}"
            elif former is None and not path.is_empty:
                state = f"{mount.recorded} may be an older or separate copy"
                remedy = f"make sure that it is current, because the command below uses it{_hint(mount)}"
            else:
                option = f"'--accept-data {shlex.quote(word)}'"
                if may_be_own and not (former and (former.digest or former.is_text)):
                    remedy = f"copy it, and only then add {option}"
                elif not path.is_empty:
                    remedy = f"copy it exactly, or add {option} to use this host's files{_hint(mount)}"
                finding = "is empty here" if path.is_empty else "may be an older or separate copy"
                state, word = f"{mount.recorded} {finding}", ""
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
            lacking = (path for path in self.paths if path.needs_copy and (path.is_empty or state != "empty"))
            paths = ", ".join(repr(path.path) for path in lacking)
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
