"""An adopted network as Compose reads it from its project's files, and the agent's note of that reading."""

import os
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from plait.docker.adoption.fingerprints import ProjectFiles
from plait.docker.adoption.records import FilesRead, LocatedSource
from plait.docker.compose.client import Network, find_compose
from plait.model.checks import Invalid
from plait.model.engines.docker import NetworkDefinition


class InFiles(NamedTuple):
    """`network` None: the files lack it. `unset`: its variables that have no value in this command."""

    network: Network | None
    unset: Sequence[str]
    read: FilesRead


def ask_compose(bridge: NetworkDefinition, located: LocatedSource) -> InFiles:
    """Blocks. Raises Invalid."""
    root, source = Path(located.root), located.source
    files = ProjectFiles(root, source)  # It comes first, so that an edit meanwhile stays a problem.

    def seen_here(path: Path | str) -> Path:
        own = Path(source.folder, path)
        there = Path(f"{root}/{own}")
        return own if os.path.exists(own) and os.path.exists(there) and own.samefile(there) else there

    options = [f"--project-name={source.project}", f"--project-directory={seen_here('')}"]
    options += (f"--env-file={seen_here(file)}" for file in source.env_files)
    options += (f"--file={seen_here(file)}" for file in files.files)
    compose = find_compose(Path("/")).with_options(*options)
    try:
        network = compose.config().networks.get(bridge.compose_key)
    except Invalid as error:
        raise Invalid(
            f"Compose can't read the files of network {bridge.name!r} ({error})",
            "correct that, or run 'plait docker move' in the project's folder",
        ) from None
    unset = [name for name in files.shell_variables(bridge.compose_key) if name not in os.environ]
    return InFiles(network, unset, as_read(bridge, files))


def as_read(bridge: NetworkDefinition, files: ProjectFiles) -> FilesRead:
    """Return the note that a command has read these files. It replaces those of all present containers."""
    fingerprint = "" if files.failure else files.fingerprint(bridge.compose_key)
    return FilesRead(
        bridge.name,
        replace(
            files.source,
            project=bridge.compose_project,
            fingerprint=fingerprint,
            created_at=time.time(),
            is_in_force=True,
        ),
    )
