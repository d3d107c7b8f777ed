"""The labels and the content of containers' images, also of those that Docker has deleted.

An image never changes for its id, so each is read once. The result is on the host's disk, because
a dockerd that boots answers nothing. A controller has no such disk, and reads all images again.
"""

from collections.abc import Collection

import structlog

from plait.agent.replica.records import ReplicaRecords
from plait.docker.containers.image_facts import ImageFacts, facts_of, read_image
from plait.frontends.engines.identity import relevant
from plait.frontends.engines.labels import is_ours
from plait.model.engines.docker import IMAGE_NOTES
from plait.model.engines.traefik import is_traefiks
from plait.model.recent import Recent
from plait.net.docker.containers import Container, ListedContainer
from plait.net.docker.engine import DockerEngine

log = structlog.get_logger("plait.docker")

_CONTENT = "digest of the content"
"""An entry among the noted labels. The notes of 0.5.0 lack it, and Traefik's labels."""


class Images:
    """The images of this host's containers. All coroutines raise as `DockerEngine`."""

    def __init__(self, records: ReplicaRecords, engine: DockerEngine) -> None:
        self._engine = engine
        self._noted = records.notes(IMAGE_NOTES, dict[str, str])
        self._unused: Recent[str, dict[str, str]] = Recent()
        """The notes of images without a container, which the next job may need again."""
        self._image_of: dict[str, str] = {}
        """The id of each container's image."""
        self._gone: dict[str, ImageFacts] = {}
        """The stand-ins by container, because a later container may have loaded the image again."""

    def keep(self, containers: Collection[ListedContainer]) -> None:
        """Forget all but these containers. Docker or its relay may be another one now."""
        self._gone.clear()
        self._image_of = {container.id: container.image_id for container in containers}
        self._drop_unused()

    def forget(self, container: str) -> None:
        self._gone.pop(container, None)
        if self._image_of.pop(container, None) in self._noted:
            self._drop_unused()

    async def of_inspected(self, container: Container) -> ImageFacts:
        id, image_id = container.id, container.image
        known = self._known(id, image_id)
        if known is not None and (known.content or id in self._gone):
            return known
        if not image_id or not relevant(container.labels):
            return ImageFacts({})
        if (image := await read_image(self._engine, container)).is_gone:
            self._gone[id] = image
        else:
            self._note_read(image_id, container.config.image, image)
        return self._known(id, image_id) or image

    async def of_listed(self, container: ListedContainer) -> ImageFacts | None:
        """None: its image is gone, and only an inspection shows the name that the image had."""
        id, image_id = container.id, container.image_id
        if (known := self._known(id, image_id)) is not None:
            return known
        if not image_id or not relevant(container.labels or {}):
            return ImageFacts({})
        if (image := await self._engine.image(image_id)) is not None:
            self._note_read(image_id, container.image, facts_of(image))
        return self._known(id, image_id)

    def _known(self, container: str, image: str) -> ImageFacts | None:
        self._image_of[container] = image
        if (unused := self._unused.pop(image)) is not None:
            self._noted.put(image, unused)
        stand_in = self._gone.get(container)
        if (noted := self._noted.get(image)) is None:
            return stand_in
        labels = dict(noted)
        if not (content := labels.pop(_CONTENT, "")) and stand_in is not None:
            labels |= {name: value for name, value in (stand_in.labels or {}).items() if is_traefiks(name)}
        return ImageFacts(labels, content)

    def _note_read(self, id: str, name: str, image: ImageFacts) -> None:
        labels = image.labels or {}
        self._noted.put(id, {**labels, _CONTENT: image.content})
        if ours := sorted(filter(is_ours, labels)):  # A container may end before any status has shown them.
            log.info("image has labels for Plait", image=name, labels=ascii(ours)[:500])

    def _drop_unused(self) -> None:
        for id in self._noted.keys() - self._image_of.values():
            self._unused.put(id, self._noted[id])
            self._noted.put(id, None)
