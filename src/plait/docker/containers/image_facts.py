"""Reading the labels and the content of a container's image from Docker.

In containerd's store, each build of a name deletes the former image, although a container uses it. Docker
then keeps only the image's layers, and the digest of its manifest.

If an unread image is gone, the image that its name means now stands in. That is the same image if
Docker lists the container under one of its manifests, as after a rebuild that has changed nothing.

Source: moby, daemon/internal/builder-next/exporter/wrapper.go and daemon/containerd/image_list.go.
"""

from http import HTTPStatus
from typing import NamedTuple

from plait.frontends.engines.identity import Labels, relevant
from plait.net.docker.containers import Container
from plait.net.docker.engine import DockerEngine
from plait.net.docker.objects import Image
from plait.net.http.unix_http import HttpError


class ImageFacts(NamedTuple):
    """`is_gone`: the `labels` are those of a stand-in; None if there is none. `content`: "" if unknown."""

    labels: Labels | None
    content: str = ""
    is_gone: bool = False


async def read_image(engine: DockerEngine, container: Container) -> ImageFacts:
    """Return the facts of a container's image, or of its stand-in. Raises as `DockerEngine`."""
    image = None
    try:
        if (image := await engine.image(container.image)) is not None:
            return facts_of(image)
        image = await engine.image_with_manifests(container.config.image)
    except HttpError as error:
        if error.status != HTTPStatus.FORBIDDEN:  # A relay of 0.5.0 shows images only by their ids.
            raise
    if image is not None and image.is_used_by(container.id):
        return facts_of(image)
    return ImageFacts(None if image is None else relevant(image.labels), is_gone=True)


def facts_of(image: Image) -> ImageFacts:
    return ImageFacts(relevant(image.labels), image.content_digest)
