"""The data guard for services that share a volume: a move does not newly put them on different hosts. Pure.

Each would have its own copy, also if it only reads. Those that are apart already deploy as before.
"""

from collections.abc import Collection, Iterator
from itertools import product

from plait.docker.compose.declarations import offer
from plait.docker.compose.facts import ClusterFacts, LocalMount, Project, services_of
from plait.docker.compose.findings import Finding, option
from plait.docker.compose.request import Request
from plait.model.applications import Application, Mode
from plait.model.messages import Message
from plait.model.service_data import ServiceData
from plait.model.watched_files import unchanged_digests


def findings(
    project: Project,
    cluster: ClusterFacts,
    placed: Application,
    request: Request,
    *,
    arriving: Collection[str],
    leaving: Collection[str],
) -> Iterator[Finding]:
    services, host = project.config.services, cluster.host
    here, new = placed.services_of(host) & services.keys(), {*arriving} - _settled(project, cluster)
    for source, (writer, mount) in _written_sources(project).items():
        volume = placed.volume_named(source)
        mounts = {name: m for name in services for m in project.mounts(name) if m.source == source}
        is_held_elsewhere = bool(volume.current) and not any(
            h.is_on(project.machine(host)) for h in volume.current
        )
        for own, other in product(sorted(mounts.keys() & here), sorted(mounts)):
            service, path = ServiceData(placed, other).service, mounts[own].path
            was_placed = service.mode is not Mode.OPTIONAL and other in cluster.stored.services_of(host)
            hosts = {*service.hosts, *cluster.runs_on.get(other, ())}
            if other == own:
                continue
            if other in here:  # Its replicas on the writer's former host would keep the old files.
                hosts = (
                    hosts - {*ServiceData(placed, own).service.hosts} if mounts[own].is_writable else set()
                )
            if (
                other in leaving
                and (other in project.running or was_placed)
                and not cluster.live_hosts(other)
            ):
                where = "would leave this host"
            elif own in new and hosts:
                where = f"belongs to {', '.join(sorted(hosts))}"
            elif own in new and is_held_elsewhere and other not in here and not mounts[own].is_writable:
                # No handover checks a mount that is read-only.
                where = f"has left it on {', '.join(holder.host for holder in volume.current)}"
            else:
                continue
            is_accepted = request.accepts(own, path) or f"{own}@{host}" in volume.accepted
            if not is_accepted and _is_local_data(
                project, placed, mount, is_held_elsewhere=is_held_elsewhere
            ):
                problem = f"service {own!r} shares {source} with {other!r}, which {where}"
                remedy = f"keep both on one host, or add {option(own, path)} for separate copies"
                yield Finding(
                    own, (path,), Message(problem, f"{remedy}; {offer(project, writer, [mount.path])}")
                )
                break


def _settled(project: Project, cluster: ClusterFacts) -> set[str]:
    """Return the services that were here before. On a new host, the override file may be another one's."""
    known = {*services_of(container for container in project.own if container.has_run)}
    if project.agent is None or project.config.name in (project.agent.moved or ()):
        known.update(project.files.before.services or ())
    return project.running | (known & cluster.stored.services_of(cluster.host))


def _written_sources(project: Project) -> dict[str, tuple[str, LocalMount]]:
    """Return a service that writes to each undeclared volume or folder, with its mount."""
    mounts = ((name, mount) for name in project.config.services for mount in project.data_mounts(name))
    return {mount.source: (name, mount) for name, mount in mounts if mount.source}


def _is_local_data(
    project: Project, placed: Application, mount: LocalMount, *, is_held_elsewhere: bool
) -> bool:
    """Files that no service has changed may have further copies."""
    files = project.contents(mount.location)
    if files is None or files.is_remote:
        return files is None
    if is_held_elsewhere:
        return files.digest not in unchanged_digests(placed, mount.source)
    return not project.is_unchanged(mount)
