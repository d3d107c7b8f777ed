"""The mounted files that differ from those with which a container has started.

Rule 1: files count, and the folders inside the project's. Other folders and /var/log are no configuration.
Rule 2: a mount that a container of the project writes does not count. But an edit in place looks the same, so
each change of a single text file that is data is reported once.
Rule 3: contents decide, because a checkout gives all files new dates. A deployment notes them. For a
container that has started without one, a file counts as changed if it was written after that start.
"""

import os
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import cache
from pathlib import Path

from plait.docker.compose.facts import Project
from plait.docker.deploy.notes import Run
from plait.docker.deploy.sites import daemon
from plait.model.compose.service_data import is_data
from plait.net.disk.folders import contents_at
from plait.net.docker.containers import Container, Mount


def changes(
    project: Project, containers: Iterable[Container], noted: Mapping[str, Run], *, with_data: Collection[str]
) -> dict[str, list[str]]:
    """Return the changed paths by container id. A folder that a checkout has replaced is empty inside."""
    changed: dict[str, list[str]] = {}
    digest_of = cache(_digest)  # Replicas share their folders, which may be large.
    for container in (container for container in containers if container.has_process):
        for mount in watched(project, container):
            is_lost = os.path.isdir(mount.source) and _is_replaced(container, mount)
            is_lost &= container.origin.service not in with_data
            if is_lost or _has_changed(
                container, mount, digest_of(mount.source), noted.get(container.id, Run())
            ):
                changed.setdefault(container.id, []).append(mount.source)
    return changed


def runs(
    project: Project,
    deployed: Collection[str],
    noted: Mapping[str, Run],
    behind: Mapping[str, Collection[str]],
    *,
    with_data: Collection[str],
) -> dict[str, Run]:
    """Return the notes after a deployment. `behind`: the `changes` that have not taken effect."""
    after = {container.id: noted[container.id] for container in project.own if container.id in noted}
    digest_of = cache(_digest)
    for container in project.containers_of(deployed):
        before, digests = noted.get(container.id, Run()), {}
        for mount in watched(project, container):
            known = before.digests.get(mount.source)
            if mount.source not in behind.get(container.id, ()):
                known = known if before.started_at == container.state.started_at else None
            elif container.origin.service not in with_data:
                known = known or "unknown"
            elif mount.is_writable:  # A guess is reported only once.
                known = None
            digests[mount.source] = known or digest_of(mount.source)
        after[container.id] = Run(container.state.started_at, digests)
    return after


def watched(project: Project, container: Container) -> Iterator[Mount]:
    """Apply rules 1 and 2. Docker has a secret or a config with a `file` as a bind mount, too."""
    written = [
        Path(mount.location)
        for name in project.config.services
        for mount in project.mounts(name)
        if mount.is_writable and mount.location.startswith("/")
        if not (mount in project.data_mounts(name) and project.is_unchanged(mount))
    ]
    for mount in container.mounts or ():
        path = Path(mount.source)
        is_own = path.is_relative_to(project.files.folder.files[0].parent)
        is_lasting = is_own or (is_data("bind", mount.source) and not path.is_relative_to("/var/log"))
        is_written = any(path.is_relative_to(other) or other.is_relative_to(path) for other in written)
        if mount.type == "bind" and is_lasting and (path.is_file() or (is_own and path.is_dir())):
            is_data_here = any(
                m.location == mount.source for m in project.data_mounts(container.origin.service)
            )
            if not is_written or (is_data_here and _is_text(path)):
                yield mount


def _is_text(path: Path) -> bool:
    with suppress(OSError), path.open("rb") as file:
        return b"\0" not in file.read(4096)
    return False


def _digest(path: str) -> str:
    return contents.digest if (contents := contents_at(path)) else ""


def _has_changed(container: Container, mount: Mount, digest: str, noted: Run) -> bool:
    """Apply rule 3. The note may be from an earlier run of the container."""
    if noted.digests.get(mount.source) == digest:
        return False
    if noted.started_at == container.state.started_at and mount.source in noted.digests:
        return True
    if _is_replaced(container, mount) and os.path.isfile(mount.source):
        return _digest(_inside(container, mount)) != digest
    with suppress(OSError):  # A file may be deleted meanwhile.
        paths = (Path(mount.source), *Path(mount.source).rglob("*"))
        return any(os.lstat(path).st_ctime > container.state.started_at_s for path in paths)
    return True


def _is_replaced(container: Container, mount: Mount) -> bool:
    """Whether a container still has the file or folder that was at that path before."""
    with suppress(OSError):
        return not os.path.samefile(_inside(container, mount), mount.source)
    return False


def _inside(container: Container, mount: Mount) -> str:
    return f"{daemon().path_of('/proc')}/{container.state.pid}/root{mount.destination}"
