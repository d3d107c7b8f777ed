"""A swarm's networks and services. Only its managers know them, so they copy them to the store.

Rule 1: nodes read the catalog in their replicas, so a task of a known service starts without the store.
Rule 2: the catalog lists every service. A task of another one is closed, because its labels are unknown.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress

import msgspec

from plait.agent.frontend import Site
from plait.store import keys

SERVICE_ID = "com.docker.swarm.service.id"
"""The label of a task's container that has its service's id."""
_ARRIVES_WITHIN_S = 5.0

Labels = Mapping[str, str]


class SwarmNetwork(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A network with Plait's driver. `pools`: the gateway of each prefix."""

    name: str
    driver: str
    pools: dict[str, str]
    options: dict[str, str] = {}
    is_internal: bool = False
    has_ipv6: bool = False


class ServiceEnd(msgspec.Struct, frozen=True, omit_defaults=True):
    """A service's DNS names in one network, and its virtual address; "" while it has none."""

    names: tuple[str, ...]
    address: str = ""


class SwarmService(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """`labels`: only those that may be meant for Plait. `ends`: by the ids of Docker's networks."""

    name: str
    labels: dict[str, str] = {}
    ends: dict[str, ServiceEnd] = {}
    is_round_robin: bool = False


class Catalog(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One swarm. All objects are given by Docker's ids."""

    id: str
    nodes: tuple[str, ...] = ()
    managers: tuple[str, ...] = ()
    networks: dict[str, SwarmNetwork] = {}
    services: dict[str, SwarmService] = {}

    @property
    def labels(self) -> dict[str, dict[str, str]]:
        """The labels of the services that have any."""
        return {id: service.labels for id, service in self.services.items() if service.labels}

    @property
    def uses_plait(self) -> bool:
        return bool(self.networks or self.labels)


def decode_catalogs(values: Iterable[bytes]) -> dict[str, Catalog]:
    """Return the readable ones by their ids. A manager replaces any other."""
    catalogs = {}
    for value in values:
        with suppress(msgspec.DecodeError):
            catalog = msgspec.json.decode(value, type=Catalog)
            catalogs[catalog.id] = catalog
    return catalogs


class Catalogs:
    """The catalogs in this host's replica. Each of `watchers` gets the ids of the services that changed."""

    def __init__(self, site: Site) -> None:
        self.by_id: dict[str, Catalog] = {}
        self.watchers: list[Callable[[Collection[str]], None]] = []
        self._site = site
        self._records = site.own.records
        self._services: dict[str, SwarmService] = {}
        self._has_changed = asyncio.Event()
        self._records.watchers.append(self._records_changed)
        self._records_changed([keys.SWARM_CATALOGS])

    def of_node(self, node: str) -> Catalog | None:
        return next((catalog for catalog in self.by_id.values() if node in catalog.nodes), None)

    def task_names(self, container: Labels, network: str) -> list[str]:
        """Return the names that a task has from a service without a virtual address, in a Docker network."""
        service = self._services.get(container.get(SERVICE_ID, ""))
        if service is None or not service.is_round_robin or network not in service.ends:
            return []
        names = service.ends[network].names
        # The resolver derives `tasks.NAME` only from a name without a dot.
        return [*names, *(f"tasks.{name}" for name in names if "." in name)]

    async def await_service(self, container: Labels) -> None:
        """Wait a moment for a starting task's service, because the swarm may be faster than the store."""
        if SERVICE_ID not in container:
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(_ARRIVES_WITHIN_S):
                has_changed = self._has_changed
                while await self.labels_of(container) is None and not self._site.own.replica.outage:
                    await has_changed.wait()
                    has_changed = self._has_changed

    async def labels_of(self, container: Labels) -> Labels | None:
        """Return the labels that a container has from its service; None while they are unknown.

        Raises StoreError.
        """
        if (id := container.get(SERVICE_ID)) is None:
            return {}
        if id in self._services:
            return self._services[id].labels
        if self.by_id and self._site.own.replica.outage:
            return None
        # The replica may lag behind the store.
        items = (await self._site.store.snapshot(keys.SWARM_CATALOGS)).items
        for catalog in decode_catalogs(item.value for item in items.values()).values():
            if id in catalog.labels:
                return catalog.labels[id]
        if not any(docker.is_of_swarm for docker in self._records.dockers()):
            return {}  # A swarm that does not use Plait has no catalog.
        return None

    def _records_changed(self, changed: Collection[str]) -> None:
        if not any(key.startswith(keys.SWARM_CATALOGS) for key in changed):
            return
        before, self._services = self._services, {}
        self.by_id = decode_catalogs(self._records.values(keys.SWARM_CATALOGS).values())
        for catalog in self.by_id.values():
            self._services |= catalog.services
        self._has_changed.set()
        self._has_changed = asyncio.Event()
        differing = {id for id, service in self._services.items() if before.get(id) != service}
        for watcher in self.watchers:
            watcher(differing)
