"""The data guard of a move. Pure.

Every writable mount is data, unless it is declared as none. `compose/volumes.py` finds those whose current
data another machine holds. For each of them, a service starts here only

- if the mount needs no copy: it is remote, or it was empty when its service stopped, or
- if the files here are proven equal, and their service has stopped or none has changed them, or
- by the user's word: `--accept-data`, or `--copied` where nothing can be compared.

No word takes data over from a live host that still runs its service. Only the word for the whole service
begins a further copy.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

from msgspec.structs import replace

from plait.docker.compose.declarations import offer
from plait.docker.compose.facts import ClusterFacts, LocalMount, Project
from plait.docker.compose.findings import Finding, option
from plait.docker.compose.request import Choice, Request
from plait.model.compose.applications import Application, DataContents, DataCopy, DataMount, Machine
from plait.model.compose.service_data import GUIDE, ServiceData
from plait.model.compose.volumes import Arrival, Need, arrival
from plait.model.compose.watched_files import unchanged_digests
from plait.model.messages import Message


class Handover(NamedTuple):
    """`former`: where the data has been, in words. `is_separate`: that copy stays.

    `evidence`: a line for each path. `has_data`: it has more than unchanged files and empty mounts.
    """

    service: str
    machine: Machine
    former: str
    mounts: tuple[DataMount, ...]
    is_separate: bool
    evidence: tuple[str, ...]
    has_data: bool


@dataclass(frozen=True)
class DataPath:
    """A mount of a service, as another machine has `recorded` it, and as it is here."""

    project: Project
    data: ServiceData
    recorded: DataMount

    @cached_property
    def mount(self) -> LocalMount | None:
        return self.project.counterpart(self.data.name, self.recorded)

    @property
    def path(self) -> str:
        return (self.mount or self.recorded).path

    @cached_property
    def here(self) -> DataContents:
        """Compose reuses the anonymous volumes of a container that has stayed here."""
        used = self.project.mounts_in(self.project.containers_of([self.data.name]))
        anonymous = {mount.path: mount.location for mount in used if not mount.source}
        location = (self.mount and self.mount.location) or anonymous.get(self.recorded.path)
        return (self.project.contents(location) if location else None) or DataContents()

    @property
    def is_equal(self) -> bool:
        there = self.recorded.contents
        return there is not None and there.digest == self.here.digest != ""

    @property
    def has_data(self) -> bool:
        """Whether the holder may have files there that only a service can have written."""
        there = self.recorded.contents
        if there is not None and there.is_empty:
            return False
        if self.mount is None or self.here.is_empty:
            return True
        unchanged = unchanged_digests(self.data.application, self.recorded.source)
        is_only_read = not self.mount.is_writable and (there is None or self.is_equal)
        return not is_only_read and self.here.digest not in unchanged

    @property
    def needs_copy(self) -> bool:
        return self.has_data and not (self.here.is_remote and (self.recorded.contents or self.here).is_remote)

    def evidence(self, former: str) -> str:
        return f"here {self.here}; on {former} {self.recorded.contents or 'not recorded'}"


def arrival_here(project: Project, cluster: ClusterFacts, placed: Application, name: str) -> Arrival:
    """Without a record, the data is where the service has ports. An older or a dead agent writes none."""
    mounts = [mount.recorded for mount in project.data_mounts(name)]
    if mounts and not ServiceData(placed, name).current:
        copies = (
            DataCopy(service=name, host=host, machine_id="").with_mounts(mounts)
            for host in cluster.runs_on.get(name, ())
            if not (name in project.running and name in cluster.stored.services_of(cluster.host))
        )
        placed = replace(placed, data_copies=(*placed.data_copies, *copies))
    return arrival(placed, name, project.machine(cluster.host), mounts)


def judge(
    project: Project, cluster: ClusterFacts, placed: Application, wanted: Collection[str], request: Request
) -> tuple[list[Handover], list[Finding]]:
    """Return the handovers that the `wanted` services need, and the reasons against their start."""
    taken, findings = [], list[Finding]()
    for name in sorted(wanted):
        check = _Check(project, cluster, request, arrival_here(project, cluster, placed, name))
        findings += check.findings()
        is_recorded = arrival(placed, name, check.arrival.machine, check.mounts).needs_move
        if check.begins and (is_recorded or not check.arrival.is_further):
            taken.append(check.handover())
    return taken, findings


class _Check:
    """A service that is to start on this host."""

    def __init__(self, project: Project, cluster: ClusterFacts, request: Request, arrival: Arrival) -> None:
        self.project, self.cluster, self.request, self.arrival = project, cluster, request, arrival
        self.name, self.former = arrival.data.name, arrival.whereabouts
        self.mounts = tuple(mount.recorded for mount in project.data_mounts(self.name))
        self.paths = [(need, DataPath(project, arrival.data, need.mount)) for need in arrival.needs]
        self.has_data = not self.paths or any(path.has_data for _, path in self.paths)
        # Hosts may have different files. Only a container shows the volumes of its image.
        own = project.containers_of([self.name])
        self.has_none_here = bool(own) and not (self.mounts or project.mounts_in(own, also_new=True))
        self.begins = arrival.needs_move and not (arrival.is_further and self.has_none_here)

    def handover(self) -> Handover:
        evidence = tuple(f"{path.path}: {path.evidence(self.former)}" for _, path in self.paths)
        machine, is_separate = self.arrival.machine, self.arrival.is_further
        return Handover(self.name, machine, self.former, self.mounts, is_separate, evidence, self.has_data)

    def findings(self) -> Iterator[Finding]:
        project, data = self.project, self.arrival.data
        lacking = [(need, path) for need, path in self.paths if path.needs_copy]
        if further := [(n, path) for n, path in lacking if n.is_further and not self._may_be_separate(n)]:
            yield self._of_further_copy(further)
        if self.begins and not self.arrival.is_further:
            yield from self._while_running()
        elif project.agent and project.config.name not in project.agent.moved and not project.own:
            # A disk image may have given a reinstalled machine the former one's id.
            held = data.mounts if data.copy_on(self.arrival.machine) in data.current else ()
            for path in (DataPath(project, data, mount) for mount in held):
                if path.here.is_empty and path.has_data and not self.request.accepts(self.name, path.path):
                    yield self._of_path(path)
        for need, path in lacking:
            is_vouched = self.request.has_copied and self._is_unmeasured(path)
            if not (
                need.is_further or path.is_equal or is_vouched or self.request.accepts(self.name, path.path)
            ):
                yield self._of_path(path, first=self._measuring(need) if self._is_unmeasured(path) else "")

    def _may_be_separate(self, need: Need) -> bool:
        return (
            self.has_none_here
            or f"{self.name}@{self.cluster.host}" in need.volume.accepted
            or (self.name in self.request.accepted_data)
        )

    @staticmethod
    def _is_unmeasured(path: DataPath) -> bool:
        """Whether this host has files, and the holder has recorded none to compare."""
        there = path.recorded.contents
        return not path.here.is_empty and not (there and there.digest and path.here.digest)

    # -- the findings

    def _while_running(self) -> Iterator[Finding]:
        """Hosts may have different files, so the user can deny that a volume has passed on."""
        data, name, paths = self.arrival.data, self.name, tuple(p.path for _, p in self.paths if p.has_data)
        label = offer(self.project, name, paths)
        if self.has_data and (hosts := sorted(self.cluster.live_hosts(name) - {*data.service.hosts})):
            problem = f"service {name!r} still runs on {', '.join(hosts)}, with its data"
            yield Finding(name, paths, Message(problem, label), leaves=", ".join(hosts))
        users = {user for need in self.arrival.needs for user in need.former_users}
        users.update((other, host) for other in data.other_names for host in self.cluster.live_hosts(other))
        for other, host in sorted(users) if paths and name not in self.request.accepted_data else ():
            if host in self.cluster.live_hosts(other):
                redeploy = self.request.other(Choice.ADD, [other]).command()
                if other not in self.project.config.services:
                    redeploy = self.request.other().command("--remove-orphans", "--only")
                problem = f"service {name!r} has the volumes of {other!r}, which still runs on {host}"
                message = Message(problem, f"for separate data, add {option(name)}; {label}")
                yield Finding(
                    name, paths, message, first=f"first run '{redeploy}' on {host} with these files"
                )

    def _of_path(self, path: DataPath, *, first: str = "") -> Finding:
        """Either copy may be the better one, so no remedy writes over files."""
        name, mount, word = self.name, path.mount, option(self.name, path.path)
        if mount is None or not mount.source:
            state = f"the files name no volume for {path.path!r}"
            remedy = f"name a volume for it and copy it, or add {word} to start without it"
        elif path.here.is_empty:
            state, remedy = f"{mount.recorded} is empty here", f"copy it, or add {word} to start without it"
        elif self._is_unmeasured(path):
            state = f"{mount.recorded} can't be compared with it"
            remedy = "add '--copied' only if the files here are complete and current"
        else:
            state = f"{mount.recorded} has other files or dates here"
            remedy = f"set these aside and copy anew by tar or 'rsync -a', or add {word} if they are right"
        problem = (
            f"the data of service {name!r} is on {self.former}, and {state} ({path.evidence(self.former)})"
        )
        message = Message(problem, offer(self.project, name, [path.path], before=remedy))
        return Finding(name, (path.path,), message, first=first)

    def _measuring(self, need: Need) -> str:
        """Return the remedy by which a live holder measures its copy."""
        holder, *others = need.holders
        if others or need.mount.contents or holder.host in (*self.cluster.down, self.cluster.host):
            return ""
        application, move = self.arrival.data.application, self.request.other().command("--only")
        left = {c.service for c in application.data_copies if c.host == holder.host and not c.is_outdated}
        left = left.intersection(self.project.config.services) - application.services_of(holder.host)
        if (holder.services and left.isdisjoint(holder.services)) or holder.host not in {
            *self.cluster.stored.hosts,
            *(copy.host for copy in self.cluster.stored.data_copies),
        }:
            return ""
        if holder.services:
            move = self.request.other(Choice.REMOVE, left).command()
        return f"to let {holder.host} measure its copy, first run '{move}' there"

    def _of_further_copy(self, further: Sequence[tuple[Need, DataPath]]) -> Finding:
        name, application = self.name, self.arrival.data.application
        hosts = sorted({holder.host for need, _ in further for holder in need.holders})
        paths = tuple(path.path for _, path in further)
        first, leaves, where, listed = "", "", ", ".join(hosts), ", ".join(map(repr, paths))
        if {*hosts}.isdisjoint(self.arrival.data.service.hosts):
            problem = (
                f"service {name!r} would get a separate copy of a volume that stays on {where} ({listed})"
            )
            command = self.request.other(Choice.ADD, self.project.with_providers([name])).command()
            first = f"to start it beside its data instead, run '{command}' on {hosts[0]}"
        elif {*hosts} <= {*self.cluster.down}:
            place = f"{application.name} {name} {self.cluster.host}{application.project_option}"
            problem = f"service {name!r} also belongs to {where}, which is down and has its data"
            first = f"to replace that host ({GUIDE}), first run 'plait application place {place}'"
        else:
            problem, leaves = (
                f"service {name!r} stays on {where}, and would get a separate copy here ({listed})",
                where,
            )
        remedy = offer(self.project, name, paths, before=f"for separate copies, add {option(name)}")
        return Finding(name, paths, Message(problem, remedy), first, leaves)
