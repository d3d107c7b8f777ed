"""The records that `plait ps` lists of podman's containers, and of those that other runtimes attach by CNI.

These engines report only that a container joins or leaves a network. So a container is listed while it runs,
and without its health and restarts. Its record is on the host's disk, because it is described only once.
"""

import hashlib
import time
from collections.abc import Iterable

from msgspec.structs import replace

from plait.agent.frontend import Site
from plait.frontends.attachment_spec import AttachmentSpec
from plait.frontends.engines.containers import Container
from plait.frontends.engines.labels import ContainerSettings
from plait.model.engines.container_records import (
    CNI,
    MAX_ENTRIES,
    MAX_TEXT,
    PODMAN,
    RUNNING,
    ContainerRecord,
    PortRange,
    joined_ranges,
)
from plait.model.entities import Network
from plait.model.messages import abridged
from plait.store import keys

_NOTES = "listed container"


class AttachedListing:
    """The records by the paths of their containers' network namespaces. `containers`: those that run."""

    def __init__(self, site: Site, containers: Iterable[Container]) -> None:
        self._records, self._listed = site.own.records, site.own.containers
        self._by_namespace = self._records.notes(_NOTES, ContainerRecord)
        running = {container.namespace: container for container in containers}
        for namespace in self._by_namespace.keys() - running.keys():
            self.remove(namespace)
        for engine in (PODMAN, CNI):
            self._listed.note_list(engine, ())
        for container in running.values():
            self.follow(container)

    def begin(
        self, namespace: str, wanted: AttachmentSpec, network: Network, settings: ContainerSettings
    ) -> None:
        """List a container before it has its port, so that one commit stores both."""
        record = self._by_namespace.get(namespace)
        if record is None:
            name, now = next(iter(wanted.port.aliases), wanted.port.name or ""), int(time.time())
            record = self._new_record(namespace, name, wanted.project, settings)
            record = replace(record, created_at=now, started_at=now)
        published = [
            PortRange(str(number.protocol), number.inside, 1, number.number, address)
            for number in (*wanted.published, *settings.published)
            for address in number.listen or [""]
        ]
        networks = tuple(sorted({*record.networks, network.name})[:MAX_ENTRIES])
        self._put(
            namespace,
            replace(record, networks=networks, published=record.published or joined_ranges(published)),
        )

    def follow(self, container: Container) -> None:
        """Take a container's present networks. It may have no record yet."""
        if not container.namespace or not container.endpoints:
            return
        first = container.endpoints[0]
        record = self._by_namespace.get(container.namespace) or self._new_record(
            container.namespace, container.members[0].name, first.project, first.options
        )
        networks = (self._records.find(Network, keys.network(at.network)) for at in container.endpoints)
        names = tuple(sorted({network.name for network in networks if network})[:MAX_ENTRIES])
        is_shared = any(at.project != first.project for at in container.endpoints)
        record = replace(record, project=first.project, is_shared=is_shared, networks=names)
        self._put(container.namespace, record)

    def remove(self, namespace: str) -> None:
        if (record := self._by_namespace.pop(namespace, None)) is not None:
            self._records.note(_NOTES, namespace, None)
            if all(other.id != record.id for other in self._by_namespace.values()):  # It has restarted.
                self._listed.put(record.id, None)

    def _put(self, namespace: str, record: ContainerRecord) -> None:
        self._by_namespace.put(namespace, record)
        self._listed.put(record.id, record)

    def _new_record(
        self, namespace: str, name: str, project: str, settings: ContainerSettings
    ) -> ContainerRecord:
        application, is_composed, service = (settings.workload or "").partition("/")
        return ContainerRecord(
            host=self._records.host,
            id=settings.podman_id or hashlib.sha256(namespace.encode()).hexdigest(),
            name=abridged(name, MAX_TEXT),
            state=RUNNING,
            engine=PODMAN if settings.podman_id else CNI,
            project=project,
            application=application if is_composed else "",
            service=service,
            image=abridged(settings.image, MAX_TEXT),
            image_id=settings.image_id[:12],
        )
