"""The Compose projects that `plait docker move` has moved, and their containers that have left the move.

With `-f`, or in a subfolder, Compose ignores the list of files in `.env`. It then starts other hosts'
services here, or returns to a bridge. The agent can't read users' folders, so the command calls it.
"""

from collections.abc import Iterator, Mapping
from pathlib import PurePath

import msgspec

from plait.agent.frontend import Site
from plait.model.docker import OVERRIDE_FILE

_NOTES = "moved project"
_LABEL = "com.docker.compose."


class MovedProject(msgspec.Struct, frozen=True):
    """`services`: those that the override file changes; none if the project has moved back."""

    project: str
    folder: str
    services: tuple[str, ...]


class MovedProjects:
    """The moved projects of this host, which are on its disk."""

    def __init__(self, site: Site) -> None:
        self._records = site.own.records
        self._projects = self._records.notes(_NOTES, MovedProject)

    def put(self, moved: MovedProject) -> None:
        self._records.note(_NOTES, moved.project, moved if moved.services else None)
        self._projects = self._records.notes(_NOTES, MovedProject)

    def problems(self, labels: Mapping[str, str]) -> Iterator[str]:
        """Yield the problem of a container with these labels, if Compose has left the override file out."""
        project, service, is_one_off, files = (
            labels.get(_LABEL + suffix, "")
            for suffix in ("project", "service", "oneoff", "project.config_files")
        )
        moved = self._projects.get(project)
        if moved is None or service not in moved.services or is_one_off != "False":
            return
        if all(PurePath(file).name != OVERRIDE_FILE for file in files.split(",")):
            yield f"was started without {OVERRIDE_FILE}: run 'plait docker move' in {moved.folder}"
