"""Compares adopted networks with the files of their Compose projects, because Compose does not change them.

Rule 1: the files are those of the project's newest container. They are remembered over `down`.
Rule 2: an edit changes nothing by itself, because it may not be deployed yet.
Rule 3: files that can't be read are a fault, unless `plait docker move` deploys them, which compares them.
"""

from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from plait.agent.replica.records import ReplicaRecords
from plait.docker.adoption import changes
from plait.docker.adoption.project_files import ProjectFiles, Unreadable
from plait.docker.adoption.records import Adoption, Adoptions, ProjectSource
from plait.docker.compose.client import Network
from plait.model import fault_kinds
from plait.model.checks import Invalid
from plait.model.docker import MOVED_NOTES, MovedProject, NetworkDefinition
from plait.model.faults import Fault
from plait.net import dockerd, foreign_files
from plait.net.docker.containers import Container
from plait.net.threads import to_its_end

_NOTES = "source of adopted network"
_KEY, _ENV_FILES = "com.docker.compose.network", "com.docker.compose.project.environment_file"


class _Reading(NamedTuple):
    """`network` None: the files lack it, or there is a `failure`."""

    source: ProjectSource
    files: ProjectFiles
    network: Network | None = None
    failure: str = ""


class Definitions:
    """`sources`: by the names of the networks. `moved`: the host's moved projects."""

    def __init__(self, records: ReplicaRecords, adoptions: Adoptions) -> None:
        self._records = records
        self._adoptions = adoptions
        self.sources = records.notes(_NOTES, ProjectSource)
        self.moved: Mapping[str, MovedProject] = {}
        self._readings: dict[str, _Reading] = {}
        self._daemon: dockerd.Dockerd | None = None
        self._tools: list[int] = []
        """The processes of the containers that may run Compose themselves, as Portainer does."""

    def follow(self, containers: Collection[Container]) -> None:
        """Take the projects' files from the labels of the host's containers."""
        self.moved = self._records.notes(MOVED_NOTES, MovedProject)
        self._tools = [tool.state.pid for tool in containers if tool.has_process and tool.has_dockers_socket]
        by_age = sorted(filter(None, map(_source_of, containers)), key=lambda source: source.created_at)
        newest = {source.project: source for source in by_age}
        for name in self.sources.keys() - self._adoptions.by_name.keys():
            del self.sources[name]
            self._records.note(_NOTES, name, None)
        for name, adoption in self._adoptions.by_name.items():
            source, known = newest.get(adoption.bridge.compose_project), self.sources.get(name)
            if source and (known is None or known.created_at < source.created_at):
                self.sources[name] = source
                self._records.note(_NOTES, name, source)

    async def read(self) -> bool:
        """Read the files that have changed, and return whether there were any."""
        adoptions, before = self._adoptions.by_name, self._readings
        wanted = [
            (adoptions[name].bridge, source) for name, source in self.sources.items() if name in adoptions
        ]
        self._readings = await to_its_end(partial(self._read_all, wanted)) if wanted else {}
        return self._readings != before

    def in_files(self, adoption: Adoption) -> NetworkDefinition | None:
        """Return the bridge that Compose would create; None if it would create none. Raises Unreadable."""
        if (reading := self._readings.get(adoption.name)) is None:
            return None
        if reading.failure:
            raise Unreadable(reading.failure)
        if (network := reading.network) is None or network.external:
            return None
        defined = network.definition(reading.source.project, adoption.bridge.labels.get(_KEY, ""))
        return (
            defined if network.is_movable else replace(defined, driver=network.driver or network.ipam.driver)
        )

    def judge(self, adoption: Adoption) -> Fault | None:
        """Return how a network differs from its files. If it does not, record that they give its settings."""
        try:
            if (files := self.in_files(adoption)) is None:
                return None
            differences = changes.unapplied(adoption, files)
        except (Unreadable, Invalid) as error:
            if adoption.bridge.compose_project in self.moved:
                return None
            reason = error if isinstance(error, Unreadable) else "its 'ipam' has a mistake"
            return fault_kinds.ADOPTED_FILES_UNREAD(network=adoption.name, reason=reason)
        if differences:
            folder = self._readings[adoption.name].source.folder
            return fault_kinds.ADOPTED_NETWORK_OUTDATED(
                network=adoption.name, folder=folder, settings=differences
            )
        of_files = tuple(sorted({*adoption.of_files, *changes.named_by(files)}))
        if of_files != adoption.of_files:
            self._adoptions.put(adoption.name, replace(adoption, of_files=of_files))
        return None

    # -- in a thread

    def _read_all(self, wanted: Collection[tuple[NetworkDefinition, ProjectSource]]) -> dict[str, _Reading]:
        return {bridge.name: self._read(bridge, *self._locate(source)) for bridge, source in wanted}

    def _read(self, bridge: NetworkDefinition, root: Path, source: ProjectSource) -> _Reading:
        last = self._readings.get(bridge.name)
        if last and (last.files.root, last.source) == (root, source) and not last.files.is_outdated():
            return last
        files = ProjectFiles(root, source)
        try:
            return _Reading(source, files, files.network(bridge.labels.get(_KEY, ""), bridge.name))
        except Unreadable as error:
            return _Reading(source, files, failure=str(error))

    def _locate(self, source: ProjectSource) -> tuple[Path, ProjectSource]:
        """Return the root that has a project's files, and these.

        A move from another folder may recreate no container. So its files count, if they are the newer ones.
        """
        candidates = [source]
        if (moved := self.moved.get(source.project)) and moved.folder != source.folder:
            candidates.append(source.in_folder(moved.folder))
        for root in self._roots():
            times = [
                foreign_files.changed_at(root, Path(one.folder, one.files[0])) or 0 for one in candidates
            ]
            if any(times):
                return root, candidates[times.index(max(times))]
        return Path("/"), source

    def _roots(self) -> Iterator[Path]:
        yield Path("/")
        if self._daemon is None or not self._daemon.is_alive:
            self._daemon = dockerd.of_host()
        if self._daemon is not None:
            yield self._daemon.path_of("/")  # The agent's unit hides /home, /root and /tmp.
            yield from (self._daemon.path_of("/proc") / f"{pid}/root" for pid in self._tools)


def _source_of(container: Container) -> ProjectSource | None:
    origin = container.origin
    if origin.project:
        with suppress(msgspec.ValidationError):
            return ProjectSource(
                project=origin.project,
                folder=origin.folder,
                files=origin.files or ("-",),
                env_files=tuple(filter(None, container.labels.get(_ENV_FILES, "").split(","))),
                created_at=msgspec.convert(container.created, datetime).timestamp(),
            )
    return None
