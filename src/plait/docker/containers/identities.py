"""Collects the facts from which `frontends/engines/identity.py` decides who a container of Docker's is.

All other code gets the container with only the labels that are in force.

Rule 1: an image's labels never change for its id, so each image is read once. They are on the host's disk,
because a dockerd that boots answers nothing, and an image may be removed before its containers.
Rule 2: Docker's list shows neither `VolumesFrom` nor aliases, and a starting container can't be inspected. So
these come from Docker's files, and only for a container that may be a hook.
"""

import asyncio
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import replace as changed
from typing import NamedTuple

import structlog
from msgspec.structs import replace

from plait.agent.frontend import Site
from plait.frontends.engines.identity import Identity, Labels, Shown, identify, relevant
from plait.frontends.engines.labels import is_ours
from plait.model.docker import IMAGE_NOTES, MOVED_NOTES, MovedProject
from plait.model.recent import Recent
from plait.net.docker.containers import Container, ListedContainer
from plait.net.docker.engine import TROUBLE, DockerEngine
from plait.net.unix_http import HttpError

log = structlog.get_logger("plait.docker")

_OF_OLD_RELAYS = 403
_BOOTING_WITHIN_S, _BUSY_WITHIN_S = 1.0, 10.0


class Starting(NamedTuple):
    """A listed container. `identity` None: it is not known before its inspection.

    `service`: the container of the service whose hook it is.
    """

    container: ListedContainer
    identity: Identity | None
    service: ListedContainer | None = None


class Inspected(NamedTuple):
    """As `Starting`, for an inspected container."""

    container: Container
    identity: Identity
    service: ListedContainer | None = None


class _Borrowed(NamedTuple):
    """The aliases of a container, and the last container of its `--volumes-from`."""

    aliases: Collection[str]
    volumes_of: ListedContainer | None


class Identities:
    """`saved` returns a container from Docker's files, or None. `has_started`: Docker sends events."""

    def __init__(
        self, site: Site, engine: DockerEngine, saved: Callable[[str], ListedContainer | None]
    ) -> None:
        self.has_started: Callable[[], bool] = lambda: False
        self._records = site.own.records
        self._policy = site.config.image_labels
        self._engine = engine
        self._saved = saved
        self._images = self._records.notes(IMAGE_NOTES, dict[str, str])
        self._image_of: dict[str, str] = {}
        """The id of each container's image."""
        self._unused: Recent[str, dict[str, str]] = Recent()
        """The labels of images without a container, which the next job may need again."""
        self._without_image: set[str] = set()
        """The containers whose image Docker lacks, or an earlier relay does not show."""
        self._borrowed: dict[str, _Borrowed] = {}

    def list_timeout_s(self) -> float:
        """A dockerd that boots lists nothing until its containers have started, each after this wait."""
        return _BUSY_WITHIN_S if self.has_started() else _BOOTING_WITHIN_S

    def keep(self, containers: Collection[ListedContainer]) -> None:
        """Forget all but these containers and their images. Docker or its relay may be another one now."""
        self._without_image.clear()
        for id in self._borrowed.keys() - {container.id for container in containers}:
            del self._borrowed[id]
        self._image_of = {container.id: container.image_id for container in containers}
        self._drop_unused_images()

    def forget(self, id: str) -> None:
        self._without_image.discard(id)
        self._borrowed.pop(id, None)
        if self._image_of.pop(id, None) in self._images:
            self._drop_unused_images()

    def _drop_unused_images(self) -> None:
        for id in self._images.keys() - self._image_of.values():
            self._unused.put(id, self._images.pop(id))
            self._records.note(IMAGE_NOTES, id, None)

    def _note_image(self, id: str, labels: dict[str, str]) -> None:
        self._images[id] = labels
        self._records.note(IMAGE_NOTES, id, labels)

    async def inspected(self, container: Container) -> Inspected:
        """Raises as `DockerEngine`."""
        shown = Shown(name=container.name, labels=container.labels, image=container.config.image)
        shown = await self._with_image(shown, container.id, container.image)
        if shown.may_be_hook:
            await self._note_borrowed(container)
        identity, service = await self._identify(shown, container.id)
        if identity.labels != container.labels:
            container = replace(container, config=replace(container.config, labels=dict(identity.labels)))
        if identity.is_hook:  # Its aliases would give it the clients of its service on all hosts.
            nameless = {
                name: replace(joined, aliases=None, dns_names=None)
                for name, joined in container.networks.items()
            }
            settings = replace(container.network_settings, networks=nameless)
            container = replace(container, network_settings=settings)
        return Inspected(container, identity, service)

    async def starting(self, container: ListedContainer, *, is_saved: bool = False) -> Starting:
        """`is_saved`: the container is from Docker's files."""
        with suppress(*TROUBLE):
            async with asyncio.timeout(_BUSY_WITHIN_S):
                shown = await self._shown(container)
                if shown.may_be_hook and container.id not in self._borrowed:
                    if (saved := container if is_saved else self._saved(container.id)) is None:
                        return Starting(container, None)
                    await self._note_borrowed(saved)
                identity, service = await self._identify(shown, container.id)
                return Starting(replace(container, labels=dict(identity.labels)), identity, service)
        return Starting(container, None)

    async def named(self, name: str) -> Identity | None:
        """Return the identity of a container that may be starting; None if it is not known."""
        with suppress(*TROUBLE):
            async with asyncio.timeout(_BUSY_WITHIN_S):
                for container in await self._engine.containers():
                    if container.name == name:
                        return (await self.starting(container)).identity
        return None

    async def _identify(self, shown: Shown, id: str) -> tuple[Identity, ListedContainer | None]:
        aliases, other = self._borrowed.get(id, _Borrowed((), None))
        if other is None:
            return identify(shown, self._policy, in_files=self._in_files), None
        service = identify(await self._shown(other), self._policy, in_files=self._in_files)
        shown = changed(shown, aliases=aliases)
        identity = identify(shown, self._policy, volumes_of=service, in_files=self._in_files)
        return identity, other if identity.is_hook else None

    def _in_files(self, workload: str) -> Labels:
        project, _, service = workload.partition("/")
        moved = self._records.notes(MOVED_NOTES, MovedProject).get(project)
        return {} if moved is None else moved.labels.get(service, {})

    async def _note_borrowed(self, container: Container | ListedContainer) -> None:
        """Compose names the service's container last, by its id."""
        if container.id in self._borrowed:
            return
        other = None
        if named := container.host_config.volumes_from:
            async with asyncio.timeout(self.list_timeout_s()):
                other = next((one for one in await self._engine.containers() if one.id == named[-1]), None)
        aliases = {alias for joined in container.networks.values() for alias in joined.aliases or ()}
        self._borrowed[container.id] = _Borrowed(aliases, other)

    async def _shown(self, container: ListedContainer) -> Shown:
        shown = Shown(name=container.name, labels=container.labels or {}, image=container.image)
        return await self._with_image(shown, container.id, container.image_id)

    async def _with_image(self, shown: Shown, container: str, image: str) -> Shown:
        if image:
            self._image_of[container] = image
        if (labels := self._unused.pop(image)) is not None:
            self._note_image(image, labels)
        is_settled = not image or image in self._images or container in self._without_image
        if not is_settled and relevant(shown.labels):
            await self._read_image(container, image, shown.image)
        return changed(shown, of_image=self._images.get(image))

    async def _read_image(self, container: str, id: str, name: str) -> None:
        try:
            async with asyncio.timeout(None if self.has_started() else _BOOTING_WITHIN_S):
                image = await self._engine.image(id)
        except TimeoutError:
            return
        except HttpError as error:
            if error.status != _OF_OLD_RELAYS:
                raise
            image = None
        if image is None:
            self._without_image.add(container)
            return
        self._note_image(id, relevant(image.labels))
        _log_labels(name, self._images[id])


def _log_labels(image: str, given: Mapping[str, str]) -> None:
    """A container may end before any status has shown its notices."""
    if ours := sorted(filter(is_ours, given)):
        log.info("image has labels for Plait", image=image, labels=ascii(ours)[:500])
