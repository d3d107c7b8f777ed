"""The notes of a project on this host, and the restoration of its former containers from them.

A former container is kept as Docker's definition of it. A stopped one would not do: Compose starts every
container of a service that it starts, and refuses a second one with a `container_name`.
"""

import json
import tarfile
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from io import BytesIO
from os.path import join
from pathlib import Path
from typing import Any

import msgspec

from plait.docker.compose.facts import Project
from plait.docker.deploy import services
from plait.model import formats
from plait.model.checks import Invalid
from plait.net.disk.files import read_secret, write_secret
from plait.net.docker.containers import Container
from plait.net.docker.engine import DockerEngine

_UNFINISHED_S = 3600
"""Later, another tool may have deployed since."""
_OF_AN_ENDPOINT = ("IPAMConfig", "Links", "Aliases", "DriverOpts", "GwPriority")


class Former(msgspec.Struct, frozen=True):
    """`inspection`: Docker's whole answer, in which other containers have their names in place of ids.

    `copied`: a tar with the secrets and configs that Compose has copied into it, because they have no file.
    """

    inspection: dict[str, Any]
    copied: bytes = b""

    @property
    def container(self) -> Container:
        return msgspec.convert(self.inspection, Container)

    @classmethod
    async def of(cls, container: Container, project: Project, engine: DockerEngine) -> "Former":
        inspection, service = (
            await engine.definition(container.id),
            project.config.services[container.origin.service],
        )
        settings = json.dumps(inspection["HostConfig"])
        for other in project.own:
            settings = settings.replace(other.id, other.name)
        paths = {join("/run/secrets", secret.target or secret.source) for secret in service.secrets}
        paths |= {join("/", config.target or config.source) for config in service.configs}
        paths -= {mount.destination for mount in container.mounts or ()}
        with tarfile.open(fileobj=(copied := BytesIO()), mode="w") as whole:
            for path in paths:
                if archive := await engine.archive(container.id, path):
                    with tarfile.open(fileobj=BytesIO(archive)) as part:
                        file = part.getmembers()[0]
                        file.name = path.lstrip("/")
                        whole.addfile(file, part.extractfile(file))
        return cls(inspection | {"HostConfig": json.loads(settings)}, copied.getvalue() if paths else b"")

    async def restore(self, engine: DockerEngine) -> None:
        """Create and start a container like this one, with its name and its image."""
        old, inspection = self.container, self.inspection
        request = inspection["Config"] | {"Image": old.image, "HostConfig": inspection["HostConfig"]}
        if old.owner or old.id.startswith(old.config.hostname):
            request["Hostname"] = ""
        if old.owner:
            request["ExposedPorts"] = None
        ends = {
            name: _settings(inspection["NetworkSettings"]["Networks"][name], old) for name in old.networks
        }
        # Before version 25, Docker creates a container in only one network.
        first = {name: ends.pop(name) for name in old.networks if name == old.host_config.network_mode}
        id = await engine.create_container(
            old.name, request | {"NetworkingConfig": {"EndpointsConfig": first}}
        )
        for name, settings in ends.items():
            await engine.connect(name, id, settings)
        if self.copied:
            await engine.unpack(id, self.copied)
        await engine.start(id)


class Run(msgspec.Struct, frozen=True):
    """A container's start, and the digests of its mounted files by their sources."""

    started_at: str = ""
    digests: dict[str, str] = {}


class Notes(msgspec.Struct):
    """`replicas`: those in the last files. `former`: from a deployment that has not ended.

    `counts`: the numbers of containers that a deployment has not reached yet. `answered`: the services
    and their sites that worked before the deployment that has not ended.
    """

    replicas: dict[str, int] = {}
    runs: dict[str, Run] = {}
    former: dict[str, list[Former]] = {}
    counts: dict[str, int] = {}
    answered: set[tuple[str, str]] = set()
    written_at: float = 0

    @classmethod
    def read(cls, file: Path) -> "Notes":
        """A damaged file counts as none. Raises NewerFormat."""
        with suppress(msgspec.DecodeError):
            notes = formats.decode(cls, read_secret(file) or b"", file)
            if time.time() > notes.written_at + _UNFINISHED_S:
                notes.former, notes.answered = {}, set()
            return notes
        return cls()

    def count(self, name: str, in_files: int, own: Sequence[Container]) -> int:
        """Note and return the number of containers that a service is to have."""
        if name not in self.counts or self.replicas.get(name) != in_files:
            self.counts[name] = services.replicas(in_files, self.replicas.get(name), own)
        self.replicas[name] = in_files
        return self.counts[name]

    def ended(self, project: Project, runs: dict[str, Run]) -> "Notes":
        """Return the notes after a deployment. What a failed one leaves must not count as scaled by hand."""
        due = {name: n for name, n in self.counts.items() if len(project.containers_of([name])) != n}
        return Notes(self.replicas, runs, counts=due)

    def write(self, file: Path) -> None:
        """Only root may read it, because a definition has the container's variables. Raises Invalid."""
        self.written_at = time.time()
        try:
            write_secret(file, formats.encode(self))
        except OSError as error:
            raise Invalid(f"{file} can't be written: {error.strerror}") from None


def _settings(endpoint: Mapping[str, Any], old: Container) -> dict[str, Any]:
    aliases = [alias for alias in endpoint.get("Aliases") or () if alias != old.id[:12]]
    return {key: endpoint[key] for key in _OF_AN_ENDPOINT if key in endpoint} | {"Aliases": aliases}
