"""This host as a node of a swarm.

Rule 1: a node holds all of its swarm's networks, although Docker creates one only while it has a task there.
So the replica has what the next task needs, and a network lasts as long as in the swarm.
Rule 2: Docker disables a plugin whose agent does not answer within 10 s of its start. The agent enables
it again, if the swarm has a network of Plait's.
Rule 3: Docker has no event for a task, or for leaving a swarm. So a host with the plugin also asks regularly.
"""

import asyncio
from collections.abc import Collection
from contextlib import suppress
from functools import partial
from time import monotonic

import structlog

from plait.agent.frontend import Site
from plait.agent.part import Part
from plait.docker.driver.networks import DockerNetworks
from plait.docker.driver.protocol import GENERIC, INTERNAL, SOCKET, NetworkRequest, Pool
from plait.docker.swarm.allocator import SwarmAllocator
from plait.docker.swarm.catalog import Catalog, Catalogs, SwarmNetwork
from plait.docker.swarm.catalog_writer import STUCK_AFTER_S, CatalogWriter
from plait.docker.swarm.services import follow_catalogs
from plait.frontends.engines.work_queue import UNAVAILABLE, WorkQueue
from plait.intent import Intent, IntentError, NotFound
from plait.model.checks import Invalid
from plait.model.engines.docker import DockerNetwork
from plait.model.health import fault_kinds
from plait.model.messages import Message
from plait.net.docker.engine import TROUBLE, DockerEngine
from plait.runtime.tasks import wait_at_most
from plait.store import keys

log = structlog.get_logger("plait.docker")

_ASKS_EVERY_S = 20.0
_ANSWERS_WITHIN_S = 60.0
_STORED_WITHIN_S = 5.0
_GATHERS_S = 0.1
"""One survey follows the events and requests of so long."""
_NOTES, _NODE = "swarm", "node"


class SwarmNode(Part):
    """Follows the swarm that this host's Docker is in, if any."""

    def __init__(self, site: Site, engine: DockerEngine, queue: WorkQueue, networks: DockerNetworks) -> None:
        self.catalogs = Catalogs(site)
        self.allocator = SwarmAllocator(site, engine)
        self._writer = CatalogWriter(site, engine, queue, self.catalogs, self.allocator)
        self._site = site
        self._engine = engine
        self._queue = queue
        self._networks = networks
        self._id = site.own.records.notes(_NOTES, str).get(_NODE, "")
        self._identified_at = -_ASKS_EVERY_S
        self._catalog = Catalog(id="")
        self._is_due = asyncio.Event()
        self._has_docker = self._is_manager = False
        self._follow_catalog()
        self.catalogs.watchers.append(self._catalogs_changed)
        site.own.records.watchers.append(self._records_changed)

    def note_docker(self, *, answers: bool) -> None:
        """Note that Docker has begun or ceased to send events."""
        self._has_docker = answers
        self.survey_soon()

    def survey_soon(self) -> None:
        self._is_due.set()

    async def store_labels(self) -> None:
        """Give a store that answers the present labels, before a new task gets its address."""
        if self._catalog.id and not self._site.own.replica.outage:
            with suppress(*UNAVAILABLE):  # The next survey reports labels that the store lacks.
                async with asyncio.timeout(_STORED_WITHIN_S):
                    await self._writer.store_labels(self._catalog)

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            self._is_due.clear()
            try:
                async with asyncio.timeout(_ANSWERS_WITHIN_S):
                    pause_s = await self.survey(monotonic()) if self._has_docker else None
            except TROUBLE as error:
                # A task whose service is missing in the catalog reports that itself.
                log.debug("swarm can't be read, trying again", reason=str(error))
                pause_s = STUCK_AFTER_S
            await wait_at_most(self._is_due, pause_s)
            await asyncio.sleep(_GATHERS_S)

    async def survey(self, now: float) -> float | None:
        """Ask Docker, and return the seconds until the next time. Raises as `DockerEngine`."""
        plugins = [
            plugin for plugin in await self._engine.plugins() if plugin.config.interface.socket == SOCKET
        ]
        if not plugins and self._id not in self._catalog.managers:
            self._set_id("")
        elif not self._catalog.id or now - self._identified_at >= _ASKS_EVERY_S:
            node = await self._engine.swarm_state(was_member=bool(self._id))
            self._identified_at, self._is_manager = now, node.control_available
            # A node that is starting or locked does not show its id.
            if node.id or node.local_node_state == "inactive":
                self._set_id(node.id)
        for plugin in plugins:
            if not plugin.enabled and any(n.driver == plugin.name for n in self._catalog.networks.values()):
                log.info("plugin of the swarm is enabled again", plugin=plugin.name)
                await self._engine.enable_plugin(plugin.name)
        if plugins and not self._is_manager and self._id not in self._catalog.managers:
            self._writer.rest(now)  # A worker's Docker would log each question as an error.
        elif await self._writer.follow(self._id, [plugin.name for plugin in plugins], now):
            return STUCK_AFTER_S
        return _ASKS_EVERY_S if plugins or self._id else None

    def _set_id(self, id: str) -> None:
        if id == self._id:
            return
        if self._id in self._catalog.managers:
            self._queue.add(self._catalog.id, partial(self._writer.resign, node=self._id))
        self._id = id
        self._site.own.records.note(_NOTES, _NODE, id or None)
        self._follow_catalog()

    # -- networks and their services

    def _catalogs_changed(self, _: Collection[str]) -> None:
        self._follow_catalog()
        self.survey_soon()

    def _follow_catalog(self) -> None:
        before, self._catalog = self._catalog, self.catalogs.of_node(self._id) or Catalog(id="")
        # The swarm allocates no prefix for IPv6, so only a task's request can create such a network.
        self._networks.held = {id for id, network in self._catalog.networks.items() if not network.has_ipv6}
        for id in {*before.networks, *self._catalog.networks}:
            self._queue.add(id, self._follow_network)

    def _records_changed(self, changed: Collection[str]) -> None:
        if self._catalog.networks and any(key.startswith((keys.DOCKER, keys.NETWORKS)) for key in changed):
            self._follow_catalog()

    async def _follow_network(self, id: str) -> bool:
        faults, source = self._site.engine.faults, f"swarm's network {id}"
        if (network := self._catalog.networks.get(id)) is None:
            faults.clear(source)
            return await self._release_network(id)
        refusals: dict[str, IntentError | Invalid] = {}
        try:
            is_held = id in self._networks.held
            if is_held:
                await self._networks.create(_creation_request(id, network))
            docker = await self._networks.find(id)
            if docker is not None and (self._id in self._catalog.managers or not is_held):
                refused = await self._follow_services(docker)
                refusals = {f"service {name!r}": error for name, error in refused.items()}
        except (IntentError, Invalid) as error:
            refusals = {f"network {network.name!r}": error}
        faults.set(
            source,
            *(
                fault_kinds.SWARM_REFUSED(object=name, reason=Message.quoting(error).problem)
                for name, error in refusals.items()
            ),
        )
        return not refusals

    async def _follow_services(self, docker: DockerNetwork) -> dict[str, IntentError | Invalid]:
        return await follow_catalogs(Intent(self._site.store, project=docker.project), docker.network)

    async def _release_network(self, id: str) -> bool:
        if (docker := await self._networks.find(id)) is None:
            return True
        if await self._engine.network(id) is not None:
            return False  # Its last tasks are stopping.
        await self._networks.remove(id)

        async def remove_services(_: str) -> bool:
            """The last node does that, in a network that the swarm has not created."""
            await self._site.own.write()
            with suppress(NotFound):
                await self._follow_services(docker)
            return True

        self._queue.add(id, remove_services)
        return True


def _creation_request(id: str, network: SwarmNetwork) -> NetworkRequest:
    """Return the request that Docker sends for a network's first task."""
    pools = [Pool(pool=prefix, gateway=gateway) for prefix, gateway in network.pools.items()]
    return NetworkRequest(
        network_id=id, options={GENERIC: network.options, INTERNAL: network.is_internal}, v4=pools
    )
