"""Turns inspections into the records that `plait ps` lists: of Compose's containers, and of those in Plait.

Rule 1: a container's project follows from Docker's networks, which change without an event of a stopped
container. So all inspections are kept, and judged again when a network has changed.
Rule 2: the digest of a configuration is too short to confirm a guessed password. One in 65,536 differences
stays unnoticed in return.
"""

import hashlib
import time
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from plait.agent.frontend import Site
from plait.docker.containers.health import ApplicationHealth
from plait.docker.driver.networks import DockerNetworks
from plait.frontends.engines.labels import SWARM_SERVICE
from plait.model.engines.container_records import (
    DOCKER,
    HEALTHS,
    MAX_ENTRIES,
    MAX_TEXT,
    PAUSED,
    RUNNING,
    ContainerRecord,
    PortRange,
    joined_ranges,
)
from plait.model.engines.docker import DockerNetwork
from plait.model.messages import abridged
from plait.net.docker.containers import Binding, Container
from plait.store import keys

_DIGEST_BYTES = 2
_EVERYWHERE = ("0.0.0.0", "::")


class Listing:
    """This host's containers of Docker's, as last inspected."""

    def __init__(self, site: Site, networks: DockerNetworks, health: ApplicationHealth) -> None:
        self._records = site.own.records
        self._listed = site.own.containers
        self._networks, self._health = networks, health
        health.on_verdict = lambda id: self._put(id) if id in self._inspected else None
        self._inspected: dict[str, tuple[Container, ContainerRecord]] = {}
        self._guests: set[str] = set()
        self._records.watchers.append(self._records_changed)

    def note_list(self, ids: Collection[str]) -> None:
        """Take all containers of a Docker that has begun to answer."""
        self._inspected = {id: self._inspected[id] for id in ids if id in self._inspected}
        self._guests.intersection_update(ids)
        self._listed.note_list(DOCKER, ids)

    def note_silence(self) -> None:
        self._listed.note_silence(DOCKER)

    def note(self, id: str, container: Container | None, image_content: str = "") -> None:
        """Take an inspection. None: the container is gone."""
        before = self._inspected.pop(id, None)
        (self._guests.add if container and container.owner else self._guests.discard)(id)
        if container is None:
            self._listed.put(id, None)
            return
        record = record_of(container, self._records.host, time.time())
        record = replace(record, image_content=image_content, last_end=self._health.ends.of(container))
        if before is not None:
            record = replace(record.after(before[1]), ports=before[1].ports if record.has_process else ())
        self._inspected[id] = container, record
        self._put(id)
        if before is None or before[0].networks.keys() != container.networks.keys():
            for guest in self._guests:
                self._put(guest)

    def note_ports(self, id: str, ports: Iterable[str]) -> None:
        """Take the ids of an inspected container's ports."""
        if id in self._inspected:
            container, record = self._inspected[id]
            self._inspected[id] = container, replace(record, ports=tuple(ports)[:MAX_ENTRIES])
            self._put(id)

    def judge_again(self) -> None:
        """Apply rule 1."""
        for id in self._inspected:
            self._put(id)

    def _records_changed(self, changed: Collection[str]) -> None:
        if any(key.startswith(keys.DOCKER) for key in changed):
            self.judge_again()

    def _put(self, id: str) -> None:
        container, record = self._inspected[id]
        project, *others = dict.fromkeys(self.projects_of(self._owner_of(container))) or [""]
        record = replace(
            record, project=project, is_shared=bool(others), is_failing=id in self._health.failing
        )
        self._listed.put(id, record if project or record.application else None)

    def _owner_of(self, container: Container) -> Container:
        """Return the container whose network namespace it uses. Docker keeps the name that a user gave."""
        seen = set()
        while (ref := container.owner) is not None and ref not in seen:
            seen.add(ref)
            others = (other for other, _ in self._inspected.values())
            named = (other for other in others if other.name == ref or other.id.startswith(ref))
            container = self._inspected[ref][0] if ref in self._inspected else next(named, container)
        return container

    def projects_of(self, container: Container) -> Iterator[str]:
        for name, joined in sorted(container.networks.items()):
            id = self._networks.names.get(name) or joined.network_id or name
            if docker := self._records.find(DockerNetwork, keys.docker(self._records.host, id)):
                yield docker.project


def record_of(container: Container, host: str, now: float) -> ContainerRecord:
    """Return the record of an inspection, without its project and its ports in Plait's networks."""
    state, labels = container.state, container.labels
    application, service = container.origin[:2]
    if container.is_one_off:
        application, service = (labels.get(f"com.docker.compose.{of}", "") for of in ("project", "service"))
    health = state.health.status if state.health and state.status == RUNNING else ""
    mounts = container.mounts or ()
    return ContainerRecord(
        host=host,
        id=container.id,
        name=abridged(container.name, MAX_TEXT),
        state=state.status,
        application=abridged(application, MAX_TEXT),
        service=abridged(service if application else labels.get(SWARM_SERVICE, ""), MAX_TEXT),
        is_one_off=bool(application) and container.is_one_off,
        created_at=max(0, int(container.created_at_s)),
        started_at=max(0, int(state.started_at_s)),
        finished_at=max(0, int(state.finished_at_s)),
        paused_at=int(now) if state.status == PAUSED else 0,
        health=health if health in HEALTHS else "",
        exit_code=state.exit_code,
        restarts=container.restart_count,
        restart_policy=container.host_config.restart_policy.name if container.restarts else "",
        image=abridged(container.config.image, MAX_TEXT),
        image_id=container.image.removeprefix("sha256:")[:12],
        configuration=_digest(container),
        published=joined_ranges(_published(container)),
        exposed=joined_ranges(
            _ranges(Binding(port, "", "") for port in container.config.exposed_ports or ())
        ),
        networks=_bounded(container.networks),
        volumes=_bounded(text for mount in mounts for text in (mount.location, mount.destination)),
    )


def _bounded(texts: Iterable[str]) -> tuple[str, ...]:
    return tuple(sorted({abridged(text, MAX_TEXT) for text in texts if text})[:MAX_ENTRIES])


def _digest(container: Container) -> str:
    """Compose's own hash does not do, because it also covers the project's folder on each host."""
    mounts = sorted(mount.destination for mount in container.mounts or ())
    settings = sorted(container.environment.items()), container.path, container.args or [], mounts
    return hashlib.blake2b(msgspec.json.encode(settings), digest_size=_DIGEST_BYTES).hexdigest()


def _published(container: Container) -> Sequence[PortRange]:
    """Docker shows the ports that it has bound only for a running container in one of its own networks."""
    return [*_ranges(container.bound)] or [*_ranges(container.bindings)]


def _ranges(bindings: Iterable[Binding]) -> Iterator[PortRange]:
    for port, address, host_port in bindings:
        number, _, protocol = port.partition("/")
        with suppress(ValueError):
            yield PortRange(
                (protocol or "tcp")[:4],
                int(number),
                host_port=int(host_port) if host_port.isdecimal() else 0,
                address="" if address in _EVERYWHERE else address[:45],
            )
