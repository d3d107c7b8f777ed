"""The labels and the content of containers' images, also of those that Docker has deleted.

In containerd's store, each build of a name deletes the former image, although a container uses it. Docker
then keeps only the image's layers, and the digest of its manifest.

Rule 1: an image never changes for its id, so each is read once. The result is on the host's disk, because
a dockerd that boots answers nothing. A controller has no such disk, and reads all images again.
Rule 2: if an unread image is gone, the image that its name means now stands in. That is the same image if
Docker lists the container under one of its manifests, as after a rebuild that has changed nothing.

Source: moby, daemon/internal/builder-next/exporter/wrapper.go and daemon/containerd/image_list.go.
"""

from collections.abc import Collection
from http import HTTPStatus
from typing import NamedTuple

import structlog

from plait.agent.replica.records import ReplicaRecords
from plait.frontends.engines.identity import Labels, relevant
from plait.frontends.engines.labels import is_ours
from plait.model.engines.docker import IMAGE_NOTES
from plait.model.engines.traefik import is_traefiks
from plait.model.recent import Recent
from plait.net.docker.containers import Container, ListedContainer
from plait.net.docker.engine import DockerEngine
from plait.net.docker.objects import Image
from plait.net.http.unix_http import HttpError

log = structlog.get_logger("plait.docker")

_CONTENT = "digest of the content"
"""An entry among the noted labels. The notes of 0.5.0 lack it, and Traefik's labels."""


class ImageFacts(NamedTuple):
    """`is_gone`: the `labels` are those of a stand-in; None if there is none. `content`: "" if unknown."""

    labels: Labels | None
    content: str = ""
    is_gone: bool = False


async def read_image(engine: DockerEngine, container: Container) -> ImageFacts:
    """Return the facts of a container's image, by rule 2. Raises as `DockerEngine`."""
    image = None
    try:
        if (image := await engine.image(container.image)) is not None:
            return _facts_of(image)
        image = await engine.image_with_manifests(container.config.image)
    except HttpError as error:
        if error.status != HTTPStatus.FORBIDDEN:  # A relay of 0.5.0 shows images only by their ids.
            raise
    if image is not None and image.is_used_by(container.id):
        return _facts_of(image)
    return ImageFacts(None if image is None else relevant(image.labels), is_gone=True)


def _facts_of(image: Image) -> ImageFacts:
    return ImageFacts(relevant(image.labels), image.content_digest)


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
            self._note_read(image_id, container.image, _facts_of(image))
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
