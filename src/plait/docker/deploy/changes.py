"""The change that a deployment makes to each service with containers. Pure.

Rule 1: a service changes for its settings or image, for a mounted file, or by `restart` in its `depends_on`.
Rule 2: each of these is a rolling update, unless the service has an obstacle.
"""

import os
from collections.abc import Collection, Iterable, Mapping, Sequence
from enum import StrEnum
from typing import NamedTuple

from plait.docker.compose.facts import ClusterFacts, Project
from plait.docker.deploy import backends, services
from plait.net.docker.containers import Container


class Way(StrEnum):
    ROLL = "rolling update of"
    REPLACE = "stop and start"
    RESTART = "restart"


class Change(NamedTuple):
    """`old`: the running containers that it concerns. `cause` is empty for new settings or a new image."""

    service: str
    way: Way
    old: Sequence[Container]
    cause: str = ""
    obstacle: str = ""

    def __str__(self) -> str:
        parts = f"{self.way} {self.service}", self.obstacle and f"which {self.obstacle}", self.cause
        return ", ".join(filter(None, parts))


def plan(
    project: Project, cluster: ClusterFacts, names: Iterable[str], files: Mapping[str, Sequence[str]]
) -> dict[str, Change]:
    """`names` follow their dependencies. `files`: the changed mounted files by container id."""
    changes: dict[str, Change] = {}
    for name in names:
        own, has_data = project.containers_of([name]), services.has_data(project, name)
        shared = changes.keys() & services.shared_with(project.config.services[name])
        has_lost_owner = any(changes[other].way is Way.REPLACE for other in shared)
        outdated = [c for c in own if has_lost_owner or services.is_outdated(project, c)]
        follows = name in services.restarted_with(project.config, changes.keys())
        due = [c for c in own if c in outdated or follows or (c.id in files and not has_data)]
        if old := [container for container in due if container.has_process]:
            obstacle = services.obstacle_to_rolling(project, name, has_data=has_data)
            if not obstacle and (why := backends.remembered(project, cluster, name, old)):
                obstacle = f"must keep its address, because {why}"
            way = Way.ROLL if not obstacle else Way.REPLACE if outdated else Way.RESTART
            cause = "as its depends_on demands" if follows else f"for its changed {files_of(old, files)}"
            changes[name] = Change(name, way, old, "" if outdated else cause, obstacle)
        elif outdated:
            changes[name] = Change(name, Way.REPLACE, ())
    return changes


def files_of(containers: Collection[Container], files: Mapping[str, Sequence[str]]) -> str:
    return ", ".join(sorted({os.path.relpath(file) for c in containers for file in files.get(c.id, ())}))
