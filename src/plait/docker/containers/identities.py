"""Collects the facts from which `frontends/engines/identity.py` decides who a container of Docker's is.

All other code gets the container with only the labels that are in force.

Rule 1: a start does not wait for an image that Docker can't show yet. Its identity is provisional then.
Rule 2: Docker's list shows neither `VolumesFrom` nor aliases, and a starting container can't be inspected. So
these come from Docker's files, and only for a container that may be a hook.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from dataclasses import replace as changed
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from plait.agent.frontend import Site
from plait.agent.options.services import ImageLabels
from plait.docker.containers.image_facts import ImageFacts
from plait.docker.containers.images import Images
from plait.docker.containers.inventory import Inventory
from plait.frontends.engines.identity import Identity, Labels, Shown, identify
from plait.model.engines.docker import MOVED_NOTES, MovedProject
from plait.net.docker.containers import Container, ListedContainer
from plait.net.docker.engine import TROUBLE, DockerEngine

_BOOTING_WITHIN_S, _BUSY_WITHIN_S = 1.0, 10.0


class Starting(NamedTuple):
    """A listed container. `identity` None: it is not known before its inspection.

    `service`: the container of the service whose hook it is.
    """

    container: ListedContainer
    identity: Identity | None
    service: ListedContainer | None = None


class Inspected(NamedTuple):
    """As `Starting`, for an inspected container. `image_content`: see `ContainerRecord`."""

    container: Container
    identity: Identity
    service: ListedContainer | None = None
    image_content: str = ""


class _Borrowed(NamedTuple):
    """The aliases of a container, and the last container of its `--volumes-from`."""

    aliases: Collection[str]
    volumes_of: ListedContainer | None


class Identities:
    """`saved` returns a container from Docker's files, or None."""

    def __init__(
        self,
        site: Site,
        engine: DockerEngine,
        inventory: Inventory,
        saved: Callable[[str], ListedContainer | None],
    ) -> None:
        self._inventory = inventory
        self._records = site.own.records
        self._policy = site.config.image_labels
        self._engine = engine
        self._saved = saved
        self._images = Images(self._records, engine)
        self._borrowed: dict[str, _Borrowed] = {}
        self._image_names: dict[str, str] = {}
        """By container. After a rebuild, Docker's list shows the image's id instead."""

    def list_timeout_s(self) -> float:
        """A dockerd that boots lists nothing until its containers have started, each after this wait."""
        return _BUSY_WITHIN_S if self._inventory.has_started else _BOOTING_WITHIN_S

    def keep(self, containers: Collection[ListedContainer]) -> None:
        """Forget all but these containers and their images."""
        for id in {*self._borrowed, *self._image_names} - {container.id for container in containers}:
            self.forget(id)
        self._images.keep(containers)

    def forget(self, id: str) -> None:
        self._borrowed.pop(id, None)
        self._image_names.pop(id, None)
        self._images.forget(id)

    async def inspected(
        self, container: Container, is_spared: Callable[[Container], Awaitable[bool]]
    ) -> Inspected:
        """`is_spared`: see `frontends/engines/spared.py`. Raises as that and as `DockerEngine`."""
        image = await self._images.of_inspected(container)
        name = self._image_names[container.id] = container.config.image
        shown = _shown(container.name, container.labels, name, image)
        if shown.may_be_hook:
            await self._note_borrowed(container)
        identity, service = await self._identify(shown, container.id)
        if (identity.is_refused or identity.of_routes) and await is_spared(container):
            identity, service = await self._identify(shown, container.id, is_spared=True)
        if identity.labels != container.labels:
            container = replace(container, config=replace(container.config, labels=dict(identity.labels)))
        if identity.is_hook:  # Its aliases would give it the clients of its service on all hosts.
            nameless = {
                name: replace(joined, aliases=None, dns_names=None)
                for name, joined in container.networks.items()
            }
            settings = replace(container.network_settings, networks=nameless)
            container = replace(container, network_settings=settings)
        return Inspected(container, identity, service, image.content)

    async def starting(self, container: ListedContainer, *, is_saved: bool = False) -> Starting:
        """`is_saved`: the container is from Docker's files."""
        with suppress(*TROUBLE):
            async with asyncio.timeout(_BUSY_WITHIN_S):
                shown, is_read = await self._listed(container)
                if shown.may_be_hook and container.id not in self._borrowed:
                    if (saved := container if is_saved else self._saved(container.id)) is None:
                        return Starting(container, None)
                    await self._note_borrowed(saved)
                identity, service = await self._identify(shown, container.id)
                if not is_read and self._policy is ImageLabels.REFUSE:
                    identity = changed(identity, is_provisional=True)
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

    async def _identify(
        self, shown: Shown, id: str, *, is_spared: bool = False
    ) -> tuple[Identity, ListedContainer | None]:
        aliases, other = self._borrowed.get(id, _Borrowed((), None))
        judge = partial(identify, policy=self._policy, in_files=self._in_files, is_spared=is_spared)
        service = None if other is None else judge((await self._listed(other))[0])
        identity = judge(changed(shown, aliases=aliases), volumes_of=service)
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

    async def _listed(self, container: ListedContainer) -> tuple[Shown, bool]:
        """Also return whether its image is read."""
        image = None
        with suppress(TimeoutError):
            async with asyncio.timeout(None if self._inventory.has_started else _BOOTING_WITHIN_S):
                image = await self._images.of_listed(container)
        facts = image or ImageFacts(None, is_gone=True)
        name = self._image_names.get(container.id, container.image)
        return _shown(container.name, container.labels or {}, name, facts), image is not None


def _shown(name: str, given: Labels, image: str, facts: ImageFacts) -> Shown:
    return Shown(name=name, labels=given, image=image, of_image=facts.labels, is_image_gone=facts.is_gone)
