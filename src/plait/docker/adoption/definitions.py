"""Reports edits of adopted networks in their Compose files, because Compose does not apply them.

Rule 1: the files are those of the network's newest container, or of a later move. They outlast `down`.
Rule 2: the first fingerprint counts as in force. Another one is a fault until a command has read the files.
Rule 3: files that can't be read are a fault, unless `plait docker move` deploys them, which compares them.
Rule 4: so are the settings in files whose note has no verdict (`ProjectSource.is_in_force`).
"""

import asyncio
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from plait.agent.replica.records import ReplicaRecords
from plait.docker.adoption.fingerprints import ProjectFiles
from plait.docker.adoption.records import Adoption, Adoptions, LocatedSource, ProjectSource
from plait.model.engines.docker import MOVED_NOTES, MovedProject, NetworkDefinition
from plait.model.health import fault_kinds
from plait.model.health.faults import Fault
from plait.net.containers import foreign_files
from plait.net.docker import dockerd
from plait.net.docker.containers import Container
from plait.runtime.threads import to_its_end

_NOTES = "source of adopted network"
_ENV_FILES = "com.docker.compose.project.environment_file"


class _Reading(NamedTuple):
    """`gap`: why the fingerprint may miss a change."""

    files: ProjectFiles
    fingerprint: str
    gap: str


class Definitions:
    """`sources`: by the names of the networks. `moved`: the host's moved projects."""

    def __init__(self, records: ReplicaRecords, adoptions: Adoptions) -> None:
        self._records = records
        self._adoptions = adoptions
        self.sources = records.notes(_NOTES, ProjectSource)
        self.moved: Mapping[str, MovedProject] = {}
        self._readings: dict[str, _Reading] = {}
        self._reading = asyncio.Lock()
        self._daemon: dockerd.Dockerd | None = None
        self._tools: list[int] = []
        """The processes of the containers that may run Compose themselves, as Portainer does."""

    def follow(self, containers: Collection[Container]) -> None:
        """Take the projects' files from the labels of the host's containers."""
        self.moved = self._records.notes(MOVED_NOTES, MovedProject)
        self._tools = [tool.state.pid for tool in containers if tool.has_process and tool.has_dockers_socket]
        for name in self.sources.keys() - self._adoptions.by_name.keys():
            self.sources.put(name, None)
        for name, adoption in self._adoptions.by_name.items():
            members = (
                c
                for c in containers
                if name in c.networks and c.origin.project == adoption.bridge.compose_project
            )
            sources, known = list(filter(None, map(_source_of, members))), self.sources.get(name)
            # Unrelated files may share a project's name.
            alike = [source for source in sources if known and _main_name(source) == _main_name(known)]
            newest = max(alike or sources, key=lambda source: source.created_at, default=None)
            if newest and (known is None or known.created_at < newest.created_at):
                # Labels lack an `.env` that is not beside the files.
                if known and known.folder == newest.folder and not newest.env_files:
                    newest = replace(newest, env_files=known.env_files)
                if known:
                    newest = replace(newest, fingerprint=known.fingerprint, is_in_force=known.is_in_force)
                self.sources.put(name, newest)

    async def read(self) -> bool:
        """Read the files that have changed, and return whether there were any."""
        async with self._reading:
            return await self._read_changed()

    async def _read_changed(self) -> bool:
        adoptions, before = self._adoptions.by_name, self._readings
        wanted = [
            (adoptions[name].bridge, source) for name, source in self.sources.items() if name in adoptions
        ]
        self._readings = await to_its_end(partial(self._read_all, wanted)) if wanted else {}
        for name, (files, fingerprint, _) in self._readings.items():
            if (source := files.source) == self.sources.get(name) and not files.failure:
                unused = files.overrides if source.unused_overrides is None else source.unused_overrides
                first = replace(
                    source, fingerprint=source.fingerprint or fingerprint, unused_overrides=unused
                )
                if first != source:
                    self.sources.put(name, first)
        return self._readings != before

    def located(self, network: str) -> LocatedSource | None:
        reading = self._readings.get(network)
        return reading and LocatedSource(str(reading.files.root), reading.files.source)

    def judge(self, adoption: Adoption) -> Fault | None:
        """Apply rules 2 to 4."""
        if (reading := self._readings.get(adoption.name)) is None:
            return None
        files, source = reading.files, reading.files.source
        if not files.failure and source.fingerprint not in ("", reading.fingerprint):
            return fault_kinds.ADOPTED_NETWORK_OUTDATED(network=adoption.name, folder=source.folder)
        if source.project in self.moved and self.moved[source.project].is_moved:
            return None
        if reading.gap:
            return fault_kinds.ADOPTED_FILES_UNREAD(network=adoption.name, reason=reading.gap)
        if not source.is_in_force and files.has_settings(adoption.bridge.compose_key):
            return fault_kinds.ADOPTED_FILES_UNCOMPARED(network=adoption.name)
        return None

    # -- in a thread

    def _read_all(self, wanted: Collection[tuple[NetworkDefinition, ProjectSource]]) -> dict[str, _Reading]:
        return {bridge.name: self._read(bridge, source) for bridge, source in wanted}

    def _read(self, bridge: NetworkDefinition, source: ProjectSource) -> _Reading:
        first, last = Path(source.folder, *source.files[:1]), self._readings.get(bridge.name)
        root = next((root for root in self._roots() if foreign_files.changed_at(root, first)), Path("/"))
        if last and (last.files.root, last.files.source) == (root, source) and not last.files.is_outdated():
            return last
        files, key = ProjectFiles(root, source), bridge.compose_key
        unset = "".join(f"no env file sets the variable {name}" for name in files.shell_variables(key)[:1])
        return _Reading(files, files.fingerprint(key), files.failure or files.gap or unset)

    def _roots(self) -> Iterator[Path]:
        yield Path("/")
        if self._daemon is None or not self._daemon.is_alive:
            self._daemon = dockerd.of_host()
        if self._daemon is not None:
            yield self._daemon.path_of("/")  # The agent's unit hides /home, /root and /tmp.
            yield from (self._daemon.path_of("/proc") / f"{pid}/root" for pid in self._tools)


def _main_name(source: ProjectSource) -> str:
    return Path(*source.files[:1]).name


def _source_of(container: Container) -> ProjectSource | None:
    origin = container.origin
    if origin.project:
        with suppress(msgspec.ValidationError):
            return ProjectSource(
                project=origin.project,
                folder=origin.folder,
                files=origin.files or ("-",),
                env_files=tuple(filter(None, container.labels.get(_ENV_FILES, "").split(","))),
                created_at=container.created_at_s,
                is_in_force=True,
            )
    return None
