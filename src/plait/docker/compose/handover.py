"""The check of this host's files for each volume that a service needs from others (`model/volumes.py`). Pure.

Rule 1: a service does not take over data while a live former host runs it, or another service on that data.
Rule 2: each path with data needs files here. In the project's folder, or where the service has been before,
they have to be the ones that the former host recorded. If it has recorded none, `--copied` vouches for them.
Anything else needs `--accept-data` for that path.
Rule 3: a dead host's service gets no further copy unasked, because that host may return.
Rule 4: after the first deployment, a further copy needs `--accept-data SERVICE` if it is empty or outdated.
At an image's `VOLUME` it always does, unless both hosts have just the checkout's files there.
Rule 5: one refusal has the findings of all services, and ends with one command. That accepts no path that
lacks its copy, and no second database.
"""

import shlex
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from plait.docker.compose.declarations import label_line
from plait.docker.compose.facts import ClusterFacts, LocalMount, Project
from plait.docker.compose.request import Choice, Request
from plait.model.applications import Application, DataContents, DataCopy, DataMount, Machine
from plait.model.checks import Invalid
from plait.model.messages import Message
from plait.model.service_data import GUIDE, ServiceData
from plait.model.volumes import Arrival, Need, arrival


class Handover(NamedTuple):
    """`former`: where the data has been, in words. `is_separate`: that copy stays.

    `evidence`: a line for each path. `has_data`: it has more than text files and empty mounts.
    """

    service: str
    machine: Machine
    former: str
    mounts: tuple[DataMount, ...]
    is_separate: bool
    evidence: tuple[str, ...]
    has_data: bool


class Finding(NamedTuple):
    """A reason for a refusal. `word`: the value of `--accept-data` in the repeated command.

    `is_unmeasured`: that command needs `--copied`. `instead`: the remedy with another command, which comes
    first. `leaves`: the hosts from which the service has to be removed first.
    """

    service: str
    message: Message
    word: str = ""
    instead: str = ""
    leaves: str = ""
    is_unmeasured: bool = False


class DataRefusal(Invalid):
    """The refusal of rule 5. The command prints the `lines` before it."""

    def __init__(self, findings: Sequence[Finding], request: Request) -> None:
        self.lines = [finding.message for finding in findings]
        words = [finding.word for finding in findings if finding.word]
        retry = request.accepting(words, has_copied=any(f.is_unmeasured for f in findings)).command()
        services = ", ".join(dict.fromkeys(finding.service for finding in findings))
        if hosts := next((finding.leaves for finding in findings if finding.leaves), ""):
            removal = request.other(
                Choice.REMOVE, {f.service for f in findings if f.leaves == hosts}
            ).command()
            remedy = f"to move that data ({GUIDE}), first run '{removal}' on {hosts}"
        elif instead := next((finding.instead for finding in findings if finding.instead), ""):
            remedy = instead
        elif len(words) == len(findings):
            remedy = f"to start without the other host's data, run '{retry}'"
        else:
            remedy = f"do what each line says ({GUIDE}), and then run '{retry}'"
        super().__init__(f"nothing has changed, because of the data of {services}", remedy)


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


def data_path(project: Project, service: str, recorded: DataMount) -> DataPath:
    """Compose reuses the anonymous volumes of a container that has stayed here."""
    used = project.mounts_in(project.containers_of([service]))
    anonymous = {mount.path: mount.location for mount in used if not mount.source}
    own = project.counterpart(service, recorded)
    location = (own and own.location) or anonymous.get(recorded.path)
    return DataPath(recorded, own, project.contents(location) if location else None)


def advice(project: Project, service: str, path: str, mount: LocalMount | None) -> str:
    """Return the remedy under rule 2."""
    copy = "copy it" if mount and mount.source else "name a volume for it and copy it"
    option = f"'--accept-data {shlex.quote(f'{service}:{path}')}'"
    return f"{copy}, or add {option} to start without it; {offer(project, service, [path])}"


def offer(project: Project, service: str, paths: Iterable[str]) -> str:
    return f"if it is no data, give {service!r} the label '{label_line(project, service, paths)}'"


def arrival_here(project: Project, cluster: ClusterFacts, placed: Application, name: str) -> Arrival:
    """Without a record, the data is where the service has ports. An older or a dead agent writes none."""
    mounts = [mount.recorded for mount in project.data_mounts(name)]
    has_run = any(container.has_run for container in project.containers_of([name]))
    if mounts and not (has_run or ServiceData(placed, name).current):
        first_hosts = ServiceData(cluster.stored, name).service.hosts
        copies = (
            DataCopy(service=name, host=host, machine_id="", first_hosts=first_hosts).with_mounts(mounts)
            for host in cluster.runs_on.get(name, ())
        )
        placed = replace(placed, data_copies=(*placed.data_copies, *copies))
    return arrival(placed, name, project.machine(cluster.host), mounts)


def handovers(
    project: Project, cluster: ClusterFacts, placed: Application, wanted: Collection[str], request: Request
) -> list[Handover]:
    """Return those that the `wanted` services need before they start. Raises DataRefusal."""
    taken, findings = [], list[Finding]()
    for name in sorted(wanted):
        check = _Check(project, cluster, request, arrival_here(project, cluster, placed, name))
        findings += check.findings()
        is_recorded = arrival(placed, name, check.arrival.machine, check.mounts).needs_move
        if check.begins and (is_recorded or not check.arrival.is_further):
            taken.append(check.handover())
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
        known |= project.image_volumes(name)
        for path in sorted(request.accepted_paths(name) - known):
            yield f"--accept-data has no effect on {path!r}, because {name!r} has no data at that path"
        anonymous = {m.path: m for m in project.mounts_in(project.containers_of([name])) if not m.source}
        for former in recorded:
            mount = project.counterpart(name, former)
            if former.source and mount and mount.source != former.source:
                yield f"the files give {name!r} {mount.recorded}, but its data there was in {former.source}"
            elif mount and mount.source and (used := anonymous.get(former.path)) and project.has_data([used]):
                yield Message(
                    f"the files give {name!r} {mount.recorded}, but its data is in volume {used.location}",
                    "copy that, because it may start empty",
                )
            elif mount and mount.path != former.path:
                yield Message(
                    f"the files give {name!r} {mount.recorded}, but its data was at {former.path!r}",
                    "make sure that it finds its data, because it may start empty",
                )


class _Check:
    """A service that is to start on this host."""

    def __init__(self, project: Project, cluster: ClusterFacts, request: Request, arrival: Arrival) -> None:
        self.project, self.cluster, self.request, self.arrival = project, cluster, request, arrival
        self.name, self.former = arrival.data.name, arrival.whereabouts
        self.own = project.containers_of([self.name])
        self.mounts = tuple(mount.recorded for mount in project.data_mounts(self.name))
        self.paths = [(need, data_path(project, self.name, need.mount)) for need in arrival.needs]
        self.has_data = not self.paths or any(path.has_data for _, path in self.paths)
        # Hosts may have different files. Only a container shows the volumes of its image.
        has_none_here = bool(self.own) and not (self.mounts or project.mounts_in(self.own, also_new=True))
        self.begins = arrival.needs_move and not (arrival.is_further and has_none_here)

    def handover(self) -> Handover:
        evidence = tuple(f"{path.path}: {path.evidence(self.former)}" for _, path in self.paths)
        machine, is_separate = self.arrival.machine, self.arrival.is_further
        return Handover(self.name, machine, self.former, self.mounts, is_separate, evidence, self.has_data)

    def findings(self) -> Iterator[Finding]:
        project, data = self.project, self.arrival.data
        further = [(need, path) for need, path in self.paths if need.is_further and path.has_data]
        if further and self.name not in self.request.accepted_data:
            yield from self._as_further_copy(further)
        if self.begins and not self.arrival.is_further:
            yield from self._while_running()
            yield from self._of_paths(path for need, path in self.paths if not need.is_further)
        elif project.agent and project.config.name not in (project.agent.moved or ()) and not project.own:
            # A disk image may have given a reinstalled machine the former one's id.
            held = data.mounts if data.copy_on(self.arrival.machine) in data.current else ()
            paths = (data_path(project, self.name, mount) for mount in held)
            yield from self._of_paths(path for path in paths if path.is_empty)

    def _while_running(self) -> Iterator[Finding]:
        """Apply rule 1. Hosts may have different files, so the user can deny that a volume has passed on."""
        data, name, paths = self.arrival.data, self.name, [p.path for _, p in self.paths if p.has_data]
        if not self.has_data:
            return
        label = offer(self.project, name, paths) if paths else ""
        if hosts := ", ".join(sorted(self.cluster.live_hosts(name) - {*data.service.hosts})):
            problem = f"service {name!r} still runs on {hosts}, with its data"
            yield Finding(name, Message(problem, label), leaves=hosts)
        users = {user for need in self.arrival.needs for user in need.former_users}
        users.update((other, host) for other in data.other_names for host in self.cluster.live_hosts(other))
        for other, host in sorted(users) if paths and name not in self.request.accepted_data else ():
            if host in self.cluster.live_hosts(other):
                redeploy = self.request.other(Choice.ADD, [other]).command()
                if other not in self.project.config.services:
                    redeploy = self.request.other().command("--remove-orphans", "--only")
                problem = f"service {name!r} has the volumes of {other!r}, which still runs on {host}"
                remedy = f"for separate data, add '--accept-data {name}'; {label}"
                yield Finding(
                    name,
                    Message(problem, remedy),
                    instead=f"first run '{redeploy}' on {host} with these files",
                )

    def _of_paths(self, paths: Iterable[DataPath]) -> Iterator[Finding]:
        """Apply rule 2."""
        data, name, machine = self.arrival.data, self.name, self.arrival.machine
        volumes = (need.volume for need in self.arrival.needs)
        has_been_here = self.begins and bool(
            data.copy_on(machine)
            or self.project.containers_of([name, *data.other_names])
            or any(holder.is_on(machine) for volume in volumes for holder in volume.holders)
        )
        for path in paths:
            if not path.needs_copy or path.is_equal or self.request.accepts(name, path.path):
                continue
            mount, word, former = path.mount, f"{name}:{path.path}", path.recorded.contents
            label, option = offer(self.project, name, [path.path]), f"'--accept-data {shlex.quote(word)}'"
            remedy = advice(self.project, name, path.path, mount)
            may_be_own = has_been_here or (mount and mount.is_in_project)
            is_unmeasured = bool(may_be_own) and not (former and (former.digest or former.is_text))
            instead = self._measuring(path) if is_unmeasured else ""
            if mount is None or not mount.source:
                state, is_unmeasured = f"the files name no volume for {path.path!r}", False
            elif path.is_empty:
                state, word = f"{mount.recorded} is empty here", ""
            elif may_be_own and not (is_unmeasured and self.request.has_copied):
                state, word = f"{mount.recorded} may be an older or separate copy", ""
                remedy = f"copy it exactly, or add {option} to use this host's files; {label}"
                if self._is_in_use:
                    remedy = f"copy it after the service has stopped; {label}"
                elif instead:
                    remedy = f"copy it exactly, or add '--copied' if you know that it is current; {label}"
                elif is_unmeasured:
                    remedy = f"make sure that it is current, because the command below uses it; {label}"
            else:
                continue
            problem = f"the data of service {name!r} is on {self.former}, and {state}"
            message = Message(f"{problem} ({path.evidence(self.former)})", remedy)
            yield Finding(name, message, word, instead, is_unmeasured=is_unmeasured)

    def _measuring(self, path: DataPath) -> str:
        """Return the remedy by which a live host measures a copy that it no longer uses."""
        holders = [holder for need, other in self.paths if other is path for holder in need.holders]
        if len(holders) != 1 or holders[0].services or holders[0].contents:
            return ""
        if holders[0].host in (*self.cluster.down, self.cluster.host):
            return ""
        command = self.request.other().command("--only")
        return f"to let {self.former} measure its copy, first run '{command}' there"

    @property
    def _is_in_use(self) -> bool:
        users = (self.name, *(name for need in self.arrival.needs for name, _ in need.former_users))
        return any(map(self.cluster.live_hosts, users))

    def _as_further_copy(self, further: Sequence[tuple[Need, DataPath]]) -> Iterator[Finding]:
        """Apply rules 3 and 4."""
        name, application = self.name, self.arrival.data.application
        hosts = sorted({holder.host for need, _ in further for holder in need.holders})
        lacking = [(need, path) for need, path in further if path.needs_copy and self.begins]
        is_outdated = self.arrival.data.copy_on(self.arrival.machine) is not None
        is_unused = is_outdated or name not in self.project.running
        states = {
            "an empty": [path for _, path in lacking if path.is_empty and is_unused],
            "an outdated": [
                path for _, path in lacking if is_outdated or (is_unused and any(c.has_run for c in self.own))
            ],
            "a second": [path for need, path in lacking if self._is_database(need, path)],
        }
        paths = [path.path for _, path in further if any(path in found for found in states.values())]
        instead, leaves, where = "", "", ", ".join(hosts)
        if {*hosts} <= {*self.cluster.down} and {*hosts} & {*self.arrival.data.service.hosts}:
            place = f"{application.name} {name} {self.cluster.host}{application.project_option}"
            problem = f"service {name!r} also belongs to {where}, which is down and has its data"
            paths = [path.path for _, path in further]
            instead = f"to replace that host ({GUIDE}), first run 'plait application place {place}'"
        elif paths:
            state, listed = next(filter(states.get, states)), ", ".join(map(repr, paths))
            problem = f"service {name!r} stays on {where}, and would get {state} copy here ({listed})"
            if {*hosts}.isdisjoint(self.arrival.data.service.hosts):
                problem = (
                    f"service {name!r} would get {state} copy of a volume that stays on {where} ({listed})"
                )
                command = self.request.other(Choice.ADD, [name]).command()
                instead = f"to start it beside its data instead, run '{command}' on {hosts[0]}"
            elif states["a second"] or not all(name in need.volume.plain for need, _ in lacking):
                leaves = where
        else:
            return
        remedy = f"for separate copies, add '--accept-data {name}'; {offer(self.project, name, paths)}"
        yield Finding(name, Message(problem, remedy), name, instead, leaves)

    def _is_database(self, need: Need, path: DataPath) -> bool:
        """Whether its image has a `VOLUME` there, with other files than the checkout's.

        Until this host has the image, that of a former service of the volume stands in.
        """
        volume, name = need.volume, self.name
        if volume.checkout and path.here and path.here.digest == volume.checkout:
            return False
        formers = (other for other in volume.of_images if not volume.is_used_by(other))
        is_of_image = name in volume.of_images or path.path in self.project.image_volumes(name)
        return is_of_image or (name not in self.project.images and any(formers))
