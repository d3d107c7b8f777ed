"""Endpoints and networks that Docker has lost without a call, because it or the agent has crashed.

Rule 1: an endpoint that a container had at its last inspection, and lacks now, is a leftover.
Rule 2: any other leftover existed before Docker was asked, and Docker, asked container by container, does not
have it. Each inspection waits until Docker has finished with the container, so an endpoint in the making is
no leftover. A container that hangs therefore delays the removal of these.
Rule 3: a start can't wait for its own container's inspection. So it first removes the endpoints whose
interfaces are in no container, if their containers have run, or if Docker's network does not list them.
Rule 4: Docker lists an endpoint only after `CreateEndpoint`, but creates those of a network one at a time. So
rule 3 takes an endpoint that has not joined only for a start in the same network.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass, field

import structlog

from plait.agent.frontend import Site
from plait.docker.driver.endpoints import DockerEndpoints, key_of, network_in, short_id
from plait.docker.driver.networks import DockerNetworks
from plait.docker.driver.starting import StartingContainers
from plait.frontends.attachments import Attachments
from plait.model.engines.docker import DockerNetwork
from plait.net.docker.containers import Container
from plait.net.docker.engine import TROUBLE
from plait.store.api import StoreError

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
        starting: StartingContainers,
        on_removal: Callable[[], None],
    ) -> None:
        self.search: Search | None = None
        self._records = site.own.records
        self._attachments = attachments
        self._queue = attachments.containers.queue
        self._networks = networks
        self._endpoints = endpoints
        self._starting = starting
        self._on_removal = on_removal
        self._suspects: dict[str, str | None] | None = None
        """As `Search.endpoints`, for rule 3; None: no start has come since calls may have been lost."""
        self._is_silent = False
        """Docker has not listed a network in time, so further starts don't wait for it."""
        self._judging = asyncio.Lock()

    async def existing(self) -> Search:
        """Return all that may be a leftover. Raises OSError, StoreError."""
        endpoints = {key: await self._endpoints.serial(key) for key in await self._endpoints.existing()}
        self._is_silent = False
        await self.remove_dead()  # Their successors may be on a bridge.
        return Search(endpoints, {docker.id: docker.network for docker in await self._networks.all()})

    async def remove_dead(
        self, docker: DockerNetwork | None = None, mac: str = "", endpoint: str = ""
    ) -> None:
        """Apply rule 3. The arguments are those of Docker's call for a new endpoint."""
        async with self._judging:
            with suppress(StoreError, OSError):  # The search finds them later.
                if self._suspects is None:
                    keys = await self._endpoints.keys()
                    self._suspects = {key: await self._endpoints.serial(key) for key in keys}
                await self._judge(self._suspects, docker, mac.lower(), short_id(endpoint))

    async def _judge(
        self, suspects: dict[str, str | None], docker: DockerNetwork | None, mac: str, endpoint: str
    ) -> None:
        dead: dict[str, str] = {}
        doubtful = defaultdict[tuple[str, ...], dict[str, str]](dict)
        for key in list(suspects):
            if await self._endpoints.is_plugged(key):
                if self._starting.has_started:  # Otherwise Docker may still be ending its container.
                    del suspects[key]
                continue
            port, id, network = await self._attachments.port(key), self._endpoints.id_at(key), network_in(key)
            if port is not None and self._attachments.containers.at_ports([port.id]):
                dead[key] = id
                continue
            dockers = tuple(other.id for other in await self._networks.all() if other.network == network)
            is_own = id == endpoint if id else key == key_of(network, mac)
            has_joined = port is not None and port.name != port.id
            if has_joined or (docker is not None and dockers == (docker.id,) and not is_own):
                doubtful[dockers][key] = id
        for dockers, ids in doubtful.items():  # An earlier list would lack those that have joined since.
            if (listed := await self._listed_in(dockers)) is not None:
                dead |= {key: id for key, id in ids.items() if id not in listed}
        for key, id in dead.items():
            if await self._endpoints.serial(key) == suspects.pop(key) and self._endpoints.id_at(key) == id:
                await self._detach(key)

    async def _listed_in(self, networks: Collection[str]) -> Collection[str] | None:
        """Return the short ids of the endpoints in Docker's networks (ids); None if that is not known."""
        if networks and not self._is_silent:
            try:
                return {
                    short_id(id) for network in networks for id in await self._starting.endpoints(network)
                }
            except TROUBLE as error:
                self._is_silent = isinstance(error, TimeoutError)
        return None

    def begin(self, search: Search, containers: Collection[str]) -> None:
        """Begin a search among the containers and networks that Docker has listed after `existing`."""
        search.lost_networks = search.networks.keys() - {*self._networks.names.values(), *self._networks.held}
        search.awaited, self.search = set(containers), search
        self._queue.add("", self._remove_unclaimed)

    def abandon(self) -> None:
        """End the search, because Docker has ended."""
        self.search, self._suspects, self._endpoints.may_have_leftovers = None, None, True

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
            self._suspects, self._endpoints.may_have_leftovers = {}, False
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
