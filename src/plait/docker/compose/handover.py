"""The data that a move takes over from another machine (`model/service_data.py`). Pure.

Rule 1: a service does not start while a live former host runs it.
Rule 2: this host's files count as a copy of the data only if the service has never been here, and no path is
empty or in the project's folder. Anything else needs the user's `--accept-data`.
Rule 3: a dead host's service gets no further copy unasked, because that host may return.
Rule 4: after the first deployment, a further copy that is empty or outdated needs `--accept-data`, too.
"""

from collections.abc import Collection, Iterator
from os.path import normpath
from typing import NamedTuple

from msgspec.structs import replace

from plait.docker.compose.facts import ClusterFacts, Content, Project
from plait.intent.cluster.applications import refuse_running
from plait.model.applications import Application, DataCopy, Machine
from plait.model.checks import Invalid
from plait.model.service_data import GUIDE, ServiceData


class Handover(NamedTuple):
    """`former`: where the data has been, in words. `is_separate`: that copy stays."""

    service: str
    machine: Machine
    former: str
    is_separate: bool = False


def handovers(
    project: Project,
    cluster: ClusterFacts,
    placed: Application,
    wanted: Collection[str],
    *,
    accepted: Collection[str],
) -> Iterator[Handover]:
    """Yield those that the `wanted` services need before they start. Raises Invalid, InUse."""
    machine = project.machine(cluster.host)
    for name in sorted(wanted):
        data = _data_of(project, cluster, placed, name)
        if data.is_further_host(machine.host):
            if name not in accepted:
                _refuse_beside_dead(data, cluster)
            if not data.needs_move(machine) or _has_no_data_here(project, name):
                continue
            if name not in accepted:
                _refuse_second(project, data, machine)
            if ServiceData(placed, name).current:
                yield Handover(name, machine, data.whereabouts(machine), is_separate=True)
        elif data.needs_handover(machine):
            refuse_running(data, set(cluster.runs_on.get(name, ())).difference(cluster.down))
            if name not in accepted:
                _refuse_empty(project, data, data.whereabouts(machine))
                _refuse_own_files(project, data, machine)
            yield Handover(name, machine, data.whereabouts(machine))
        elif not data.current or name in accepted:
            continue
        elif project.agent and project.config.name not in (project.agent.moved or ()) and not project.own:
            # A disk image may have given a reinstalled machine the former one's id.
            _refuse_empty(project, data, f"the machine that was {machine.host} before")


def _data_of(project: Project, cluster: ClusterFacts, placed: Application, name: str) -> ServiceData:
    """Without a record, the data is where the service has ports. An older or a dead agent writes none."""
    data = ServiceData(placed, name)
    paths = tuple(normpath(mount.target) for mount in project.config.services[name].data_mounts)
    if data.current or not paths or any(container.has_run for container in project.containers_of([name])):
        return data
    hosts = cluster.runs_on.get(name, ())
    first_hosts = ServiceData(cluster.stored, name).service.hosts
    copies = tuple(
        DataCopy(service=name, host=host, machine_id="", paths=paths, first_hosts=first_hosts)
        for host in hosts
    )
    return ServiceData(replace(placed, data_copies=copies), name)


def _contents(project: Project, data: ServiceData) -> dict[str, Content]:
    paths = sorted({path for copy in data.current for path in copy.paths})
    return {path: project.contents.get((data.name, path), Content.EMPTY) for path in paths}


def _refuse_empty(project: Project, data: ServiceData, former: str) -> None:
    empty = [path for path, content in _contents(project, data).items() if content is Content.EMPTY]
    mounts = project.config.services[data.name].data_mounts
    problem, word = f"the data of service {data.name!r} is on {former}", _word(data)
    # These come first, because the word for an anonymous volume also accepts them.
    if named := [
        normpath(mount.target) for mount in mounts if mount.source and normpath(mount.target) in empty
    ]:
        raise Invalid(
            f"{problem}, and {named[0]!r} is empty here", f"copy it first ({GUIDE}), or {word} to do without"
        )
    if empty:
        raise Invalid(
            f"{problem}, and the files name no volume for {empty[0]!r}",
            f"name one and fill it ({GUIDE}), or {word} if that path needs no copy",
        )


def _refuse_own_files(project: Project, data: ServiceData, machine: Machine) -> None:
    contents = _contents(project, data).values()
    has_been_here = data.copy_on(machine) is not None or project.containers_of([data.name])
    if Content.IN_PROJECT in contents or (has_been_here and Content.FILES in contents):
        raise Invalid(
            f"the data of service {data.name!r} is on {data.whereabouts(machine)}, and this host may have an "
            "older or separate copy",
            f"if this host's files are the current ones, {_word(data)}; otherwise see {GUIDE}",
        )


def _has_no_data_here(project: Project, name: str) -> bool:
    """Hosts may have different files. Only a container shows the volumes of its image."""
    containers = project.containers_of([name])
    has_mounts = project.config.services[name].data_mounts or any(c.data_paths for c in containers)
    return bool(containers) and not has_mounts


def _refuse_second(project: Project, data: ServiceData, machine: Machine) -> None:
    is_outdated = data.copy_on(machine) is not None
    if data.name in project.running and not is_outdated:
        return
    has_run = any(container.has_run for container in project.containers_of([data.name]))
    contents = {*_contents(project, data).values()}
    if Content.EMPTY in contents:
        state = "empty"
    elif (is_outdated or has_run) and contents != {Content.PROVIDED}:
        state = "outdated"
    else:
        return
    raise Invalid(
        f"service {data.name!r} stays on {', '.join(data.hosts)}, and would get an {state} copy here",
        f"to move it, see {GUIDE}; for separate copies under one name, {_word(data)}",
    )


def _word(data: ServiceData) -> str:
    return f"give the move '--accept-data {data.name}'"


def _refuse_beside_dead(data: ServiceData, cluster: ClusterFacts) -> None:
    if {*data.hosts} <= {*cluster.down}:
        application = data.application
        raise Invalid(
            f"service {data.name!r} also belongs to {', '.join(data.hosts)}, which is down and has its data",
            f"to replace that host, run 'plait application place {application.name} {data.name} "
            f"{cluster.host}{application.project_option}' ({GUIDE}); for a second copy, {_word(data)}",
        )
