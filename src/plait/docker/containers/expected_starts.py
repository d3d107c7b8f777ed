"""Containers that are created, and have not started yet. The host claims their addresses meanwhile.

Compose creates all containers of a project, and then starts them together. A start that finds no spare
address waits for the store while Docker holds the network's lock, and so do all starts behind it.
"""

from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress

from plait.agent.replica.own_ports import OwnPorts
from plait.docker.driver.networks import DockerNetworks
from plait.frontends.engines.work_queue import WorkQueue
from plait.net.docker.containers import ListedContainer
from plait.store.api import StoreError


class ExpectedStarts:
    """`saved` returns a container from Docker's files, or None. Docker's event names no networks."""

    def __init__(
        self,
        own: OwnPorts,
        networks: DockerNetworks,
        queue: WorkQueue,
        saved: Callable[[str], ListedContainer | None],
    ) -> None:
        self._own = own
        self._networks = networks
        self._queue = queue
        self._saved = saved
        self._waiting: defaultdict[str, set[str]] = defaultdict(set)
        """The ids of the containers, by those of Docker's networks."""

    def add(self, id: str) -> None:
        """Note a container's creation."""
        container = self._saved(id)
        for name, joined in container.networks.items() if container else ():
            if network := self._networks.names.get(name) or joined.network_id:
                self._waiting[network].add(id)
                if len(self._waiting[network]) > 1:
                    self._queue.add(network, self._claim)

    def discard(self, id: str) -> None:
        """Note that a container has started, or is removed."""
        for network, ids in list(self._waiting.items()):
            ids.discard(id)
            if not ids:
                del self._waiting[network]

    def clear(self) -> None:
        """Forget all containers, because their events may be lost."""
        self._waiting.clear()

    async def _claim(self, network: str) -> bool:
        with suppress(StoreError):  # A start claims what it lacks.
            if docker := await self._networks.find(network):
                await self._own.prepare_starts(docker.network, len(self._waiting.get(network, ())))
        return True
