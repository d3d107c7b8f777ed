"""`plait docker mounts`: the data rule of a move, for files that are not deployed yet. Pure.

The plain list needs neither the agent nor the store, so that a program can protect data while they are down.
"""

from collections.abc import Callable, Collection, Iterator
from os.path import normpath
from typing import Any, Literal, NamedTuple

from plait.docker.compose.declarations import volume_facts
from plait.docker.compose.facts import ClusterFacts, Project
from plait.docker.compose.request import Request
from plait.model.compose.applications import Application, DataContents, DataMount
from plait.model.compose.service_data import ServiceData
from plait.model.compose.volumes import volume_name


class ListedMount(NamedTuple):
    """`path`: in the container. `source`: as in `DataMount`. `host_path`: "" if Docker chooses it."""

    service: str
    path: str
    source: str
    kind: Literal["data", "no-data", "read-only"]
    host_path: str


def listed_mounts(project: Project) -> Iterator[ListedMount]:
    """Yield the mounts of all services, jobs and hooks, and the volumes of the images that this host has."""
    blank = Application(id="files", name="files")
    facts = volume_facts(project, ClusterFacts(host="", stored=blank), Request())
    described = facts.apply(blank)
    devices = {v.name: str(v.driver_opts.get("device", "")) for v in project.config.volumes.values()}

    def host_path(source: str) -> str:
        path = devices[source].replace("$$", "$") if source in devices else project.location_of(source)
        return normpath(path) if path.startswith("/") else ""

    for one in facts.mounts:
        is_data = not described.volume_named(one.volume).is_no_data
        path, source = one.mount.path, one.mount.source
        yield ListedMount(one.service, path, source, "data" if is_data else "no-data", host_path(source))
    for service in project.config.services:
        for mount in (mount for mount in project.mounts(service) if not mount.is_writable):
            yield ListedMount(service, mount.path, mount.source, "read-only", host_path(mount.source))


def measured_mounts(
    project: Project, cluster: ClusterFacts, services: Collection[str], path_of: Callable[[str], str]
) -> Iterator[dict[str, Any]]:
    """Yield the mounts of these services, with their files here, and the hosts with their current data.

    On the host that has the data, the record and the containers count, because the files may be newer.
    `path_of` returns a volume's folder. `left_at`: when a move has measured the data after its stop, or 0.
    """
    machine, listed = project.machine(cluster.host), list(listed_mounts(project))
    project = project.as_recorded_in(cluster.stored, cluster.host)
    for name in sorted(services):
        data, own = (
            ServiceData(cluster.stored, name),
            {one.path: one for one in listed if one.service == name},
        )
        locations = {path: project.location_of(one.source) for path, one in own.items()}
        recorded = {mount.path: mount for mount in data.mounts}
        if data.copy_on(machine) in data.current:
            used = project.mounts_in(project.containers_of([name]))
            held = (*data.mounts, *(mount.recorded for mount in used))
            own |= {mount.path: ListedMount(name, mount.path, mount.source, "data", "") for mount in held}
            locations |= {mount.path: project.location_of(mount.source) for mount in data.mounts}
            locations |= {mount.path: mount.location for mount in used}
        for path, one in sorted(own.items()):
            location, left = locations[path], recorded[path].contents if path in recorded else None
            volume = "" if location.startswith("/") else location
            files = (project.contents(location) if one.kind == "data" else None) or DataContents()
            holders = cluster.stored.volume_named(volume_name(name, DataMount(path=path, source=one.source)))
            yield one._asdict() | {
                "volume": volume,
                "host_path": (path_of(volume) or one.host_path) if volume else location,
                **{key: getattr(files, key) for key in ("files", "size_bytes", "digest", "is_remote")},
                "data_on": [holder.host for holder in holders.current],
                "left_at": left.read_at if left else 0,
            }
