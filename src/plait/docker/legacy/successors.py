"""The adopted networks that keep a project on Plait, if an earlier release has split it.

That release left the networks to Compose, which makes bridges if a call lacks the override file.

Rule 1: a network is adopted when Docker removes it, because an adoption pauses its traffic. Docker has freed
the name when it waits for `DeleteNetwork`, so the successor comes first. Source: libnetwork's `inDelete`.
Rule 2: a network that only other hosts' services use is created at once, because Compose has left it out.
Rule 3: before version 25, Docker lets Compose 5 create a bridge of the same name. That twin is removed.
"""

from collections.abc import Collection, Iterable
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from plait.agent.api.calls import Handler, NotNow
from plait.agent.frontend import Site
from plait.docker.adoption.records import Adoption, Swap
from plait.docker.containers.placement import PlacementGuard
from plait.docker.driver.networks import DockerNetworks
from plait.frontends.engines import options
from plait.frontends.engines.work_queue import WorkQueue
from plait.intent import Intent, NotFound
from plait.intent.cluster.applications import container_ports
from plait.model.applications import running_ports
from plait.model.docker import BRIDGE, COMPOSE_PROJECT, DRIVER, AddressPool, DockerNetwork, NetworkDefinition
from plait.model.entities import Subnet
from plait.net.docker.engine import DockerEngine
from plait.net.docker.networks import ListedNetwork
from plait.net.unix_http import HttpError
from plait.store import keys
from plait.store.reads import read_below

_HASH, _KEY = "com.docker.compose.config-hash", "com.docker.compose.network"


class Successors:
    """`adopt` is the agent's call of that name."""

    def __init__(
        self, site: Site, networks: DockerNetworks, guard: PlacementGuard, queue: WorkQueue, adopt: Handler
    ) -> None:
        self._site, self._networks, self._guard, self._queue = site, networks, guard, queue
        self._adoptions, self._adopt = networks.adoptions, adopt
        self._engine = DockerEngine.at(site.config.docker_engine)
        self._composed: dict[str, ListedNetwork] = {}
        """The networks that Compose owns on Plait, by id. Docker lists none that it is about to remove."""
        networks.on_listed, guard.on_records = self._listed, self._complete_later
        self._complete_later()

    async def remove(self, id: str) -> None:
        """Remove a Docker network, and create its successor if it needs one. Raises StoreError."""
        listed, docker = self._composed.pop(id, None), await self._networks.find(id)
        if not (listed and docker and self._is_needed(listed.name, listed.compose_project)):
            await self._networks.remove(id)
            return
        subnets = self._site.own.records.find_all(Subnet, keys.subnet.prefix(docker.network))
        adoption = _successor(listed, docker, subnets)
        self._adoptions.put(adoption.name, adoption)  # It keeps the network in Plait.
        await self._networks.remove(id)
        await self._create(adoption)

    def _is_needed(self, network: str, project: str) -> bool:
        return network not in self._adoptions.by_name and project in self._guard.split_by_file()

    async def _create(self, adoption: Adoption) -> None:
        with suppress(NotNow):  # The adoption repeats and reports its failure.
            await self._adopt(msgspec.to_builtins(adoption))

    def _listed(self, networks: Collection[ListedNetwork]) -> None:
        adopted = {network.name for network in networks if network.driver == DRIVER} & {
            *self._adoptions.by_name
        }
        for network in (network for network in networks if network.compose_project):
            if network.driver == DRIVER and options.NETWORK in (network.options or ()):
                self._composed[network.id] = network
            elif network.driver == BRIDGE and network.name in adopted:
                self._queue.add(network.id, self._remove_twin)

    async def _remove_twin(self, id: str) -> bool:
        with suppress(HttpError):  # It has containers, and the adoption reports it.
            await self._engine.remove_network(id)
        return True

    def _complete_later(self) -> None:
        for project in self._guard.split_by_file():
            self._queue.add(project, self._complete)

    async def _complete(self, project: str) -> bool:
        """Apply rule 2. Compose checks a network's key, which only a name of its own choice shows."""
        if (application := self._guard.split_by_file().get(project)) is None:
            return True
        present, store = await self._engine.networks_by_name(), self._site.store
        running = running_ports(application, await container_ports(store, application.project))
        missing = {port.network for ports in running.values() for port in ports}
        missing -= {docker.network for docker in await self._networks.all()}
        dockers = await read_below(store, DockerNetwork, keys.DOCKER) if missing else []
        for docker in (docker for docker in dockers if docker.network in missing and not docker.is_of_podman):
            with suppress(NotFound):
                name = (await Intent(store, project=docker.project).networks.get(docker.network)).name
                subnets = await read_below(store, Subnet, keys.subnet.prefix(docker.network))
                if name.startswith(f"{project}_") and name not in present and self._is_needed(name, project):
                    await self._create(_successor(_as_composed(name, project, docker), docker, subnets))
        return True


def _as_composed(name: str, project: str, docker: DockerNetwork) -> ListedNetwork:
    """Return the network that Compose has created on another host, as far as its record shows."""
    given = {
        options.NETWORK: name,
        options.LISTEN: docker.listen,
        "plait.project": docker.project,
        "plait.external": docker.external,
        "plait.gateway": "docker"
        if docker.has_docker_gateway
        else "none"
        if docker.lacks_host_uplink
        else "",
    }
    return ListedNetwork(
        id=docker.id,
        name=name,
        labels={COMPOSE_PROJECT: project, _KEY: name.removeprefix(f"{project}_")},
        options={key: value for key, value in given.items() if value},
        internal=docker.is_internal,
    )


def _successor(listed: ListedNetwork, docker: DockerNetwork, subnets: Iterable[Subnet]) -> Adoption:
    """Return the record that restores a network, without the labels by which Compose removes it."""
    gateways = {subnet.id: subnet.gateway for subnet in subnets}
    bridge = NetworkDefinition(
        name=listed.name,
        pools=tuple(AddressPool(pool.prefix, gateways.get(pool.subnet) or "") for pool in docker.pools),
        options={key: value for key, value in (listed.options or {}).items() if ".enable_ipv" not in key},
        labels={key: value for key, value in (listed.labels or {}).items() if key != _HASH},
        is_internal=listed.internal,
        is_attachable=listed.attachable,
        has_ipv4=any(":" not in pool.prefix for pool in docker.pools),
        has_ipv6=any(":" in pool.prefix for pool in docker.pools),
    )
    labels = {key: value for key, value in bridge.labels.items() if key != COMPOSE_PROJECT}
    return Adoption(
        bridge=bridge,
        wanted=replace(bridge, driver=DRIVER, labels=labels),
        network=docker.network,
        is_made=docker.is_made,
        swap=Swap(is_final=True),
    )
