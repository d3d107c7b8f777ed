"""`plait docker mounts`: the data rule of a move, for files that are not deployed yet. Pure.

It needs neither the agent nor the store, so that a program can protect data while they are down.
"""

from collections.abc import Iterator
from os.path import normpath
from typing import Literal, NamedTuple

from plait.docker.compose.declarations import volume_facts
from plait.docker.compose.facts import ClusterFacts, Project
from plait.docker.compose.request import Request
from plait.model.compose.applications import Application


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
