"""The state of a swarm as a manager's Docker reports it, and the conclusions from that state. Pure."""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property

from plait.docker.swarm.catalog import Catalog, ServiceEnd, SwarmNetwork, SwarmService
from plait.frontends.engines.labels import is_ours
from plait.net.docker.networks import ListedNetwork
from plait.net.docker.swarm import ListedNode, ListedService, ListedTask

RETRY_SERVICE = "plait-retry"
"""A service without tasks, which exists only for a moment: see `catalog_writer.py`."""


@dataclass(frozen=True)
class Survey:
    """`drivers`: the names of Plait's plugins. `networks`: only the swarm's."""

    swarm: str
    drivers: Collection[str]
    nodes: Sequence[ListedNode]
    services: Sequence[ListedService]
    networks: Sequence[ListedNetwork]
    tasks: Sequence[ListedTask]

    @cached_property
    def catalog(self) -> Catalog:
        networks = {listed.id: _network(listed) for listed in self.networks if listed.driver in self.drivers}
        services = (listed for listed in self.services if listed.spec.name != RETRY_SERVICE)
        return Catalog(
            id=self.swarm,
            nodes=tuple(sorted(node.id for node in self.nodes)),
            managers=tuple(sorted(node.id for node in self.nodes if node.manager_status)),
            networks=networks,
            services={listed.id: _service(listed, networks) for listed in services},
        )

    def is_leader(self, id: str) -> bool:
        return any(
            node.id == id and node.manager_status and node.manager_status.leader for node in self.nodes
        )

    def addresses(self) -> dict[str, set[str]]:
        """Return the addresses in use by prefix, of all drivers' networks."""
        by_network = {network.id: set[str]() for network in self.networks}
        for service in self.services:
            for id, used in by_network.items():
                used.add(service.address_in(id))
        for task in self.tasks:
            for attachment in task.networks_attachments or ():
                if not task.has_ended and attachment.network.id in by_network:
                    cidrs = attachment.addresses or ()
                    by_network[attachment.network.id].update(cidr.partition("/")[0] for cidr in cidrs)
        by_prefix: dict[str, set[str]] = {}
        for network in self.networks:
            for prefix, gateway in _network(network).pools.items():
                by_prefix.setdefault(prefix, set()).update({gateway, *by_network[network.id]} - {""})
        return by_prefix

    @property
    def driverless(self) -> dict[str, str]:
        """The names of the unallocated networks, by id. Docker does not show whether they are Plait's."""
        return {network.id: network.name for network in self.networks if not network.driver}

    def unallocated(self, foreign: Collection[str]) -> set[str]:
        """Return the networks, services and tasks that wait for addresses, like "task web.1"."""
        networks = {id: name for id, name in self.driverless.items() if id not in foreign}
        waiting = {f"network {name}" for name in networks.values()}
        for service in self.catalog.services.values():
            if not service.is_round_robin and not all(end.address for end in service.ends.values()):
                waiting.add(f"service {service.name}")
        for task in self._tasks_in({*networks, *self.catalog.networks}):
            if task.status.state == "new":
                waiting.add(self._title(task))
        return waiting

    def without_plugin(self) -> set[str]:
        """Return the tasks whose nodes all lack a plugin. Source: swarmkit, `PluginFilter`."""
        pending = (task for task in self._tasks_in(self.catalog.networks) if task.status.state == "pending")
        return {self._title(task) for task in pending if "missing plugin" in task.status.err}

    def _tasks_in(self, networks: Collection[str]) -> Iterator[ListedTask]:
        of_services = {service.id: service.networks for service in self.services}
        for task in self.tasks:
            ends = task.spec.networks or of_services.get(task.service, ())
            if task.desired_state not in ("shutdown", "remove") and any(
                end.target in networks for end in ends
            ):
                yield task

    def _title(self, task: ListedTask) -> str:
        if (service := self.catalog.services.get(task.service)) is None:
            return f"task {task.id}"
        return f"task {service.name}.{task.slot or task.id}"


def _network(listed: ListedNetwork) -> SwarmNetwork:
    pools = (pool.normalized() for pool in listed.ipam.config or () if pool.subnet)
    return SwarmNetwork(
        name=listed.name,
        driver=listed.driver,
        pools={pool.prefix: pool.gateway for pool in pools},
        options=listed.options or {},
        is_internal=listed.internal,
        has_ipv6=listed.has_ipv6,
    )


def own_labels(service: ListedService) -> dict[str, str]:
    """Return the labels that may be meant for Plait."""
    return {name: value for name, value in (service.spec.labels or {}).items() if is_ours(name)}


def _service(listed: ListedService, networks: Collection[str]) -> SwarmService:
    ends = {}
    for end in listed.networks:
        if end.target in networks:
            names = dict.fromkeys(name.lower() for name in (listed.spec.name, *(end.aliases or ())))
            ends[end.target] = ServiceEnd(tuple(names), listed.address_in(end.target))
    return SwarmService(
        name=listed.spec.name, labels=own_labels(listed), ends=ends, is_round_robin=listed.is_round_robin
    )
