"""The data guard on one host: the files give a service's path another volume or folder. Pure.

The rule is that of `handover.py`, with the former source as the holder. A deleted one has no data.
"""

import re
from collections.abc import Collection, Iterator
from typing import NamedTuple

from plait.docker.compose.facts import ClusterFacts, LocalMount, Project
from plait.docker.compose.findings import Finding, option
from plait.docker.compose.request import Choice, Request
from plait.model.compose.applications import Application
from plait.model.compose.service_data import ServiceData
from plait.model.compose.volumes import volume_name
from plait.model.messages import Message

_HOME = re.compile(r"^(/root|/home/[^/]+)(?=/|$)")


class Switch(NamedTuple):
    """A service whose `former` mount has data, and whose files have a `new` one at that path."""

    service: str
    former: LocalMount
    new: LocalMount

    def is_copied(self, project: Project) -> bool:
        former, new = project.contents(self.former.location), project.contents(self.new.location)
        return former is not None and new is not None and former.digest == new.digest != ""

    def findings(self, project: Project, request: Request) -> Iterator[Finding]:
        """Without a start, a script may run the old container again, and the copy would miss its writes."""
        if not self.is_copied(project):
            yield self._refusal(project)
        elif not request.starts and project.containers_of([self.service]):
            problem = f"service {self.service!r} goes on with a copy of its data, in {self.new.location}"
            first = f"first run '{request.other(Choice.ADD, [self.service]).command()}'"
            yield Finding(self.service, (self.new.path,), Message(problem, "start it there at once"), first)

    def _refusal(self, project: Project) -> Finding:
        name, path, former, new = self.service, self.new.path, self.former.location, self.new.location
        files = f"{project.contents(new) or 'no files'}; the former has {project.contents(former)}"
        problem = (
            f"service {name!r} has its data at {path!r} in {former}, but the files now give it "
            f"{new or 'no named volume'} ({files}), probably because {self._cause}"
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
    """Yield those that the user has not accepted. A lost mount counts, unless it has moved."""
    mounted = {mount.location for name in project.config.services for mount in project.mounts(name)}
    before = project.as_recorded_in(cluster.stored, cluster.host)
    for name in sorted(wanted):
        in_files = {mount.path: mount for mount in project.mounts(name)}
        for former in _former_mounts(before, cluster, ServiceData(placed, name)):
            new = in_files.get(former.path, LocalMount(former.path, "", ""))
            has_moved = former.location in mounted and former.path not in {
                *in_files,
                *project.image_volumes(name),
            }
            is_declared = volume_name(name, new.recorded) in project.no_data
            if (
                new.source == former.source == ""
                or new.location == former.location
                or has_moved
                or is_declared
            ):
                continue
            files, now = project.contents(former.location), project.contents(new.location)
            # The user may replace or drop a file of the checkout, but a wrong folder lacks the new one.
            is_in_checkout = former.source.startswith("./") and (
                not new.source or (now is not None and not now.is_empty and new.source.startswith("./"))
            )
            is_edit = is_in_checkout and project.is_unchanged(former)
            if files is not None and not (files.is_empty or is_edit or request.accepts(name, new.path)):
                yield Switch(name, former, new)


def _former_mounts(project: Project, cluster: ClusterFacts, data: ServiceData) -> list[LocalMount]:
    """Return the mounts with which a service has last run here, unless another machine has its data."""
    machine = project.machine(cluster.host)
    own = data.copy_on(machine)
    if data.current and own not in data.current:
        return []
    named = (mount for mount in data.mounts_on(machine) if mount.source)
    recorded = [LocalMount(m.path, m.source, project.former_location(m.source)) for m in named]
    # During a rolling update, the newest container counts.
    if ran := [container for container in project.containers_of([data.name]) if container.has_run]:
        of_hooks = (mount for mount in recorded if mount.recorded.is_of_hook)
        return [*project.mounts_in([max(ran, key=lambda container: container.created_at_s)]), *of_hooks]
    if own is not None:
        return recorded
    # The end of an application keeps its volumes' holders, but not their paths.
    unused = (v for v in data.application.volumes if not v.services and not cluster.stored.services)
    left = [
        v.name for v in unused if any(h.is_on(machine) and data.name in h.former_services for h in v.current)
    ]
    new = (m for m in project.data_mounts(data.name) if not data.application.volume_named(m.source).holders)
    return [
        LocalMount(m.path, source, project.location_of(source)) for m, source in zip(new, left, strict=False)
    ]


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
