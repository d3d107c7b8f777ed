"""The data that stays on this host when its service leaves, and the command for the next host. Pure.

Rule 1: the list is printed before anything stops, by the rules with which `handover.py` will judge it.
Rule 2: the contents are recorded after the stop, because a program may save its data only then.
Rule 3: the command accepts no data, because the user may run it before the copy.
"""

import dataclasses
import shlex
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from plait.docker.compose.declarations import offer
from plait.docker.compose.facts import ClusterFacts, LocalMount, Project, running
from plait.docker.compose.findings import option
from plait.docker.compose.request import Choice, Request
from plait.model.compose.applications import Application, DataMount, Machine, Mode, WatchedFiles
from plait.model.compose.service_data import ServiceData
from plait.model.compose.watched_files import with_watched
from plait.model.messages import Message


class Departure(NamedTuple):
    """A service whose only data is in these `mounts` of this `machine`. `is_due`: the record is to change."""

    service: str
    machine: Machine
    mounts: Sequence[LocalMount]
    watched: Mapping[str, WatchedFiles]
    is_due: bool = True

    def measured(self, project: Project) -> list[DataMount]:
        return [replace(mount.recorded, contents=project.contents(mount.location)) for mount in self.mounts]

    def record(self, project: Project) -> Callable[[ServiceData], ServiceData]:
        """Measure the mounts, and return the change of the service's record."""
        mounts, project = self.measured(project), dataclasses.replace(project, watched=self.watched)
        seen = [project.look(mount) for mount in self.mounts if mount.location.startswith("/")]
        return lambda data: with_watched(data.left_on(self.machine, mounts), self.machine, seen)


def departures(
    project: Project, cluster: ClusterFacts, placed: Application, leaving: Collection[str], request: Request
) -> Iterator[Departure]:
    machine = project.machine(cluster.host)
    orphans = () if request.removes_orphans else running(project.orphans)
    in_use = {mount.location for mount in project.mounts_in(orphans)}
    for name in sorted(leaving):
        data = ServiceData(placed, name)
        if cluster.runs_on.get(name) or data.current not in ([], [data.copy_on(machine)]):
            continue
        known = data.mounts_on(machine)
        mounts = project.mounts_in(project.containers_of([name, *data.other_names]))
        if project.containers_of(data.other_names) or not mounts:
            mounts = [_find(project, name, recorded, mounts) for recorded in data.mounts]
        passing = (one for one in project.passing_mounts(name) if all(m.path != one.path for m in mounts))
        mounts += [one for one in passing if one.recorded in known or _is_written(project, one)]
        if mounts and (name in project.running or in_use.isdisjoint(mount.location for mount in mounts)):
            departure = Departure(name, machine, mounts, project.watched)
            is_stopping = name in project.running and any(mount.location for mount in mounts)
            yield departure._replace(is_due=is_stopping or _is_due(project, data, departure))


def _is_written(project: Project, mount: LocalMount) -> bool:
    """Whether a job or a hook, which leaves no container, may have written to a mount here."""
    return project.contents(mount.location) is not None and project.has_data([mount])


def _find(project: Project, service: str, recorded: DataMount, used: Sequence[LocalMount]) -> LocalMount:
    """Return a recorded mount without its container. It has no location if the files name another source."""
    for mount in (*used, *project.mounts(service)):
        if recorded.source and mount.source == recorded.source:
            return mount._replace(path=recorded.path)
    return LocalMount(recorded.path, recorded.source, "")


def _is_due(project: Project, data: ServiceData, departure: Departure) -> bool:
    """A stopped service gets a first record only for files that it has written."""
    if data.current:
        known = {m.path: m.contents and replace(m.contents, read_at=0) for m in data.mounts}
        measured = departure.measured(project)
        return any(m.contents and replace(m.contents, read_at=0) != known.get(m.path) for m in measured)
    is_needed = data.service.mode is Mode.SERVER or bool(project.passing_mounts(data.name))
    return is_needed and not data.service.hosts and project.has_data(departure.mounts)


def announcement(
    project: Project, placed: Application, leaving: Sequence[Departure], request: Request
) -> tuple[dict[str, str], list[str]]:
    """Return a line for each SERVICE:PATH that needs a copy or a decision, and the next hosts' commands."""
    lines, words = {}, dict[str, list[str]]()
    for departure in leaving:
        data = ServiceData(placed, departure.service)
        if data.service.mode is Mode.OPTIONAL and not (data.service.hosts or data.name in project.running):
            continue
        for path, line, word in _needs(project, departure):
            lines[f"{data.name}:{path}"] = line
            words.setdefault(data.name, []).extend(filter(None, [word]))
    by_hosts: dict[tuple[str, ...], list[str]] = {}
    for service in placed.services:
        is_unplaced = not service.hosts and service.mode is not Mode.OPTIONAL
        if service.name in words or (is_unplaced and service.name in project.config.services):
            by_hosts.setdefault(service.hosts, []).append(service.name)
    commands, listed = [], {departure.service for departure in leaving}
    for hosts, names in sorted(by_hosts.items()):
        command = request.other(Choice.ADD, project.with_providers(names)).command()
        others = (ServiceData(placed, name) for name in names if name not in listed)
        where = "".join(f"; the data of {d.name} is on {', '.join(d.hosts)}" for d in others if d.current)
        if options := " ".join(f"--accept-data {shlex.quote(w)}" for n in names for w in words.get(n, ())):
            where += f"; add '{options}' to leave the anonymous volumes behind"
        problem = "some services wait for their data" if hosts else "some services have no host"
        commands.append(f"{problem}: run '{command}' on {', '.join(hosts) or 'one'}{where}")
    return lines, commands


def _needs(project: Project, departure: Departure) -> Iterator[tuple[str, str, str]]:
    """Yield each path and its line, and its value of `--accept-data` if it can't be copied."""
    name = departure.service
    for used in departure.mounts:
        contents, mount = project.contents(used.location), project.counterpart(name, used.recorded)
        path, shown = (mount or used).path, str(contents or "size unknown")
        copy = "copy it" if mount and mount.source else "name a volume for it and copy it"
        remedy = offer(
            project, name, [path], before=f"{copy}, or add {option(name, path)} to start without it"
        )
        if used.location and not used.source:
            shown += f", in the volume {used.location}"
        if mount is not None and project.is_unchanged(used):
            if used.source.startswith("./"):
                continue
            remedy = "the next host needs the same files"
        elif contents is not None and contents.is_empty:
            if used.source or name not in project.running:
                continue
            shown = "empty, unless its stop writes there"  # As that of Redis does.
        elif contents is not None and contents.is_remote and mount is not None:
            continue
        problem = f"the data of service {name!r} stays on this host, in {used.recorded} ({shown})"
        yield path, Message(problem, remedy), "" if mount and mount.source else f"{name}:{path}"
