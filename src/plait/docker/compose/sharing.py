"""The data guard for services that share a volume: a move does not newly put them on different hosts. Pure.

Each would have its own copy, also if it only reads. Those that are apart already deploy as before.
"""

from collections.abc import Collection, Iterator
from itertools import permutations
from pathlib import PurePath

from plait.docker.compose.declarations import offer
from plait.docker.compose.facts import ClusterFacts, LocalMount, Project, services_of
from plait.docker.compose.findings import Finding, option
from plait.docker.compose.request import Request
from plait.model.compose.applications import Application, Mode
from plait.model.compose.service_data import ServiceData
from plait.model.compose.watched_files import unchanged_digests
from plait.model.messages import Message


def findings(
    project: Project,
    cluster: ClusterFacts,
    placed: Application,
    request: Request,
    *,
    arriving: Collection[str],
    leaving: Collection[str],
) -> Iterator[Finding]:
    host = cluster.host
    here = placed.services_of(host) & project.config.services.keys()
    new = {*arriving} - _settled(project, cluster)
    for writer, written, mounts in _shared(project):
        volume = placed.volume_named(written.source)
        holders = sorted(holder.host for holder in volume.current)
        is_held_elsewhere = bool(holders) and not any(h.is_on(project.machine(host)) for h in volume.current)
        for own, other in permutations(sorted(mounts), 2):
            service, mount = ServiceData(placed, other).service, mounts[own]
            was_placed = service.mode is not Mode.OPTIONAL and other in cluster.stored.services_of(host)
            leaves = other in leaving and (was_placed or other in project.running)
            hosts = {*service.hosts, *cluster.runs_on.get(other, ())}
            if other in here:  # Its replicas on the writer's former host would keep the old files.
                hosts -= {*ServiceData(placed, own).service.hosts} if mount.is_writable else hosts
            if own not in here or request.accepts(own, mount.path) or f"{own}@{host}" in volume.accepted:
                continue
            if leaves and not cluster.live_hosts(other):
                where = "would leave this host"
            elif own in new and hosts:
                where = f"belongs to {', '.join(sorted(hosts))}"
            elif own in new and is_held_elsewhere and other not in here and not mount.is_writable:
                where = f"has left it on {', '.join(holders)}"  # No handover checks a read-only mount.
            else:
                continue
            inner = max(mount, mounts[other], key=lambda one: len(one.location))
            if _is_local_data(project, placed, inner, written, is_held_elsewhere=is_held_elsewhere):
                problem = f"service {own!r} shares {inner.source} with {other!r}, which {where}"
                remedy = f"keep both on one host, or add {option(own, mount.path)} for separate copies"
                remedy = offer(project, writer, [written.path], before=remedy)
                yield Finding(own, (mount.path,), Message(problem, remedy))


def _settled(project: Project, cluster: ClusterFacts) -> set[str]:
    """Return the services that were here before. On a new host, the override file may be another one's."""
    known = {*services_of(container for container in project.own if container.has_run)}
    if project.agent is None or project.config.name in project.agent.moved:
        known.update(project.files.before.services or ())
    return project.running | (known & cluster.stored.services_of(cluster.host))


def _shared(project: Project) -> Iterator[tuple[str, LocalMount, dict[str, LocalMount]]]:
    """Yield a writer and its mount for each undeclared source, and by service a mount of it or inside it."""
    services = project.config.services
    writers = {m.source: (name, m) for name in services for m in project.data_mounts(name) if m.source}
    for writer, written in writers.values():
        mounts = ((name, m) for name in services for m in project.mounts(name))
        inside = [(name, m) for name, m in mounts if PurePath(m.location).is_relative_to(written.location)]
        yield writer, written, dict(sorted(inside, key=lambda user: -len(user[1].location)))


def _is_local_data(
    project: Project, placed: Application, mount: LocalMount, written: LocalMount, *, is_held_elsewhere: bool
) -> bool:
    """Files that no service has changed may have further copies. Only their holder sees that of a part."""
    files = project.contents(mount.location)
    if files is None or files.is_remote:
        return files is None
    if is_held_elsewhere and mount.source == written.source:
        return files.digest not in unchanged_digests(placed, mount.source)
    return not project.is_unchanged(mount)
