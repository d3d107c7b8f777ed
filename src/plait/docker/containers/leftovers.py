"""Endpoints and networks that Docker has lost without a call, because it or the agent has crashed.

Rule 1: an endpoint that a container had at its last inspection, and lacks now, is a leftover.
Rule 2: any other leftover existed before Docker was asked, and Docker, asked container by container, does not
have it. Each inspection waits until Docker has finished with the container, so an endpoint in the making is
no leftover. A container that hangs therefore delays the removal of these.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass, field

import structlog

from plait.agent.frontend import Site
from plait.docker.driver.endpoints import DockerEndpoints, key_of
from plait.docker.driver.networks import DockerNetworks
from plait.frontends.attachments import Attachments
from plait.net.docker.containers import Container

log = structlog.get_logger("plait.docker")


@dataclass(slots=True)
class Search:
    """The objects that existed before Docker was asked, and that Docker has not shown since.

    `endpoints`: the serials of attachments by their keys. `networks`: the ids of Plait's networks by
    those of Docker's. `awaited`: the containers that are still to be inspected.
    """

    endpoints: dict[str, str | None]
    networks: dict[str, str]
    lost_networks: set[str] = field(default_factory=set)
    awaited: set[str] = field(default_factory=set)


class Leftovers:
    """`on_removal` is called before an endpoint is removed."""

    def __init__(
        self,
        site: Site,
        attachments: Attachments,
        networks: DockerNetworks,
        endpoints: DockerEndpoints,
        on_removal: Callable[[], None],
    ) -> None:
        self.search: Search | None = None
        self._records = site.own.records
        self._attachments = attachments
        self._queue = attachments.containers.queue
        self._networks = networks
        self._endpoints = endpoints
        self._on_removal = on_removal

    async def existing(self) -> Search:
        """Return all that may be a leftover. Raises OSError, StoreError."""
        endpoints = {key: await self._endpoints.serial(key) for key in await self._endpoints.existing()}
        return Search(endpoints, {docker.id: docker.network for docker in await self._networks.all()})

    def begin(self, search: Search, containers: Collection[str]) -> None:
        """Begin a search among the containers and networks that Docker has listed after `existing`."""
        search.lost_networks = search.networks.keys() - {*self._networks.names.values(), *self._networks.held}
        search.awaited, self.search = set(containers), search
        self._queue.add("", self._remove_unclaimed)

    def abandon(self) -> None:
        """End the search, because Docker has ended."""
        self.search, self._endpoints.may_have_leftovers = None, True

    async def note(self, id: str, container: Container | None, search: Search | None) -> None:
        """Take an inspection into account. `search` is the one that was under way when it began."""
        joined = {(end.network_id, end.mac_address.lower()) for end in container.joined} if container else ()
        record = self._attachments.containers.record(id)
        for endpoint in record.endpoints if record else ():
            port = self._records.port(endpoint.port)
            if port is not None and (endpoint.engine_network, port.mac) not in joined:
                await self._detach(key_of(port.network, port.mac))
        if search is not None and id in search.awaited:
            for network, mac in joined:
                search.endpoints.pop(key_of(search.networks.get(network, ""), mac), None)
            search.awaited.remove(id)
            self._queue.add("", self._remove_unclaimed)

    async def _remove_unclaimed(self, _: str) -> bool:
        if (search := self.search) is None or search.awaited:
            return True
        for key, serial in search.endpoints.items():
            # A container with a fixed MAC may have the key again.
            if await self._endpoints.serial(key) == serial:
                await self._detach(key)
        if search is self.search:
            self._endpoints.may_have_leftovers = False
        for id in search.lost_networks:
            if search is self.search and not self._networks.is_young(id):
                await self._networks.remove(id)
                log.info("leftover of Docker removed", network=id[:12])
        if search is self.search:
            self.search = None
        return True

    async def _detach(self, key: str) -> None:
        self._on_removal()
        await self._endpoints.detach(key)
        log.info("leftover of Docker removed", attachment=key)
