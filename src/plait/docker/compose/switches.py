"""The data guard on one host: the files give a service's path another volume or folder. Pure.

The rule is that of `handover.py`, with the former source as the holder. A deleted one has no data.
"""

import re
from collections.abc import Collection, Iterator
from os.path import normpath
from typing import NamedTuple

from plait.docker.compose.facts import ClusterFacts, LocalMount, Project
from plait.docker.compose.findings import Finding, option
from plait.docker.compose.request import Request
from plait.model.applications import Application
from plait.model.messages import Message
from plait.model.service_data import ServiceData

_HOME = re.compile(r"^(/root|/home/[^/]+)(?=/|$)")


class Switch(NamedTuple):
    """A service whose `former` mount has data, and whose files have a `new` one at that path."""

    service: str
    former: LocalMount
    new: LocalMount

    def is_copied(self, project: Project) -> bool:
        former, new = project.contents(self.former.location), project.contents(self.new.location)
        return former is not None and new is not None and former.digest == new.digest != ""

    def finding(self, project: Project) -> Finding:
        name, path, former, new = self.service, self.new.path, self.former.location, self.new.location
        files = f"{project.contents(new) or 'no files'}; the former has {project.contents(former)}"
        problem = (
            f"service {name!r} has its data at {path!r} in {former}, but the files now give it "
            f"{new or 'an anonymous volume'} ({files}), probably because {self._cause}"
        )
        remedy = (
            "undo that, or stop the service and copy its data into an empty new source, "
            f"or add {option(name, path)} to use the new one as it is"
        )
        return Finding(name, (path,), Message(problem, remedy))

    @property
    def _cause(self) -> str:
        former, new = self.former.location, self.new.location
        if _HOME.sub("~", former) == _HOME.sub("~", new):
            return "~ or $HOME is another user's, as under sudo"
        if self.former.source == self.new.source != "":
            return "the project is in another folder"
        return "of an edit, or of a variable that is missing, as under sudo"


def find(
    project: Project, cluster: ClusterFacts, placed: Application, wanted: Collection[str], request: Request
) -> Iterator[Switch]:
    """Yield those that the user has not accepted."""
    for name in sorted(wanted):
        new = {mount.path: mount for mount in project.data_mounts(name)}
        if not project.containers_of([name]):  # Otherwise Compose hands the container's volumes on.
            in_files = {normpath(mount.target) for mount in project.config.services[name].volumes}
            new |= {path: LocalMount(path, "", "") for path in project.image_volumes(name) - in_files}
        else:
            new = {path: mount for path, mount in new.items() if mount.source}
        for former in _former_mounts(project, cluster, ServiceData(placed, name)):
            mount = new.get(former.path)
            if mount is None or mount.location == former.location or request.accepts(name, mount.path):
                continue
            files, now = project.contents(former.location), project.contents(mount.location)
            is_edit = project.is_unchanged(former) and now is not None and not now.is_empty
            if files is not None and not (files.is_empty or is_edit):
                yield Switch(name, former, mount)


def _former_mounts(project: Project, cluster: ClusterFacts, data: ServiceData) -> list[LocalMount]:
    """Return the mounts with which a service has last run here, unless another machine has its data."""
    own = data.copy_on(project.machine(cluster.host))
    if data.current and own not in data.current:
        return []
    # During a rolling update, the newest container counts.
    ran = [container for container in project.containers_of([data.name]) if container.has_run]
    if ran or own is None:
        return project.mounts_in(sorted(ran, key=lambda container: container.created_at_s)[-1:])
    return [LocalMount(m.path, m.source, project.former_location(m.source)) for m in own.mounts if m.source]


def warnings(
    project: Project, placed: Application, wanted: Collection[str], request: Request
) -> Iterator[str]:
    """Yield the accepted paths that no service has, and the volumes that the files mount at another path."""
    for name in sorted(wanted):
        recorded = ServiceData(placed, name).mounts
        known = {mount.path for mount in recorded} | {mount.path for mount in project.mounts(name)}
        for path in sorted(request.accepted_paths(name) - known - project.image_volumes(name)):
            yield f"--accept-data has no effect on {path!r}, because {name!r} has no data at that path"
        for former in recorded:
            if (mount := project.counterpart(name, former)) and mount.path != former.path:
                yield Message(
                    f"the files give {name!r} {mount.recorded}, but its data was at {former.path!r}",
                    "make sure that it finds its data, because it may start empty",
                )
