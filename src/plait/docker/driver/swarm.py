"""Addresses that a swarm's managers give to tasks, and the services at its virtual addresses.

    manager   RequestPool, AllocateNetwork, RequestAddress   an address belongs to the swarm
    host      CreateNetwork, RequestAddress for that one     it belongs to a port, as everywhere

The store records the given addresses for the swarm's next leader. A new leader requests again all that
its swarm has, and gets it. A service's virtual address is stored with the service that answers there,
and removed with it.

Limit: these addresses are not compared with ports that others create. After a clash the task is refused, and
the swarm tries again.

The service is one of Plait's, with the tasks behind it; for its own driver Docker uses IPVS in every
container. Managers choose the address, and don't name its service; dockerd on a task's host knows it.

Docker reports a task's service only after the start, and without an event, so the agent asks several times.
"""

import random
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass

from msgspec.structs import replace

from plait.agent.frontend import Site
from plait.docker.driver import networks
from plait.docker.driver.networks import OF_SWARM, GivenPool
from plait.docker.driver.protocol import NetworkRequest, PoolRequest
from plait.frontends.engines import options, serving
from plait.frontends.engines.containers import ContainerEndpoint, Member
from plait.frontends.engines.labels import SWARM_SERVICE, ContainerSettings
from plait.frontends.engines.provisioning import propose_prefix
from plait.intent import Full, Intent, IntentError, NotFound, Taken
from plait.intent.commit.allocation import NumberSearch, SpaceExhausted
from plait.intent.commit.transactions import Failed, Plan, carry_out, remove_all
from plait.intent.services.service_spec import ServiceSpec, parse_port
from plait.model import addresses, checks
from plait.model.checks import Invalid
from plait.model.docker import DockerNetwork
from plait.model.entities import Network, Port, Subnet
from plait.model.services import Readiness, Service
from plait.net.docker.containers import Container
from plait.net.docker.engine import DockerEngine
from plait.net.host_links import HostLinks
from plait.retry import Retry
from plait.store import keys
from plait.store.api import ABSENT, Compare, Item, KeyAt, Put, Store

SERVICE = SWARM_SERVICE
"""The label of a task's container that names its service."""
_ADDRESS_REQUESTS = 7


def is_swarm_pool(pool: str) -> bool:
    """Whether a pool's id is that of a manager's pool."""
    return pool.startswith(networks.OF_SWARM)


class SwarmPools:
    """Pools and addresses that all managers together have given."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._chance = random.Random()

    async def pool(self, wanted: PoolRequest) -> GivenPool:
        """The prefix that was asked for, or one that no other network of the swarm has.

        Raises Invalid, StoreError.
        """
        if wanted.prefix:
            prefix = str(checks.prefix(wanted.prefix))
        else:
            given = (await self._store.snapshot(keys.SWARM)).items
            taken = {keys.swarm_pool(key) for key in given}
            prefix = await propose_prefix(
                6 if wanted.v6 else 4, taken, self._chance, HostLinks(), length=wanted.length
            )
        # A new leader requests the pools of existing networks again, and those must keep working.
        if not (await self._store.first(keys.swarm_prefix(prefix), 1)).items:
            networks.refuse_range(wanted.sub_pool)
            options.read(wanted.options or {})
        return GivenPool(networks.OF_SWARM + prefix, prefix, "")

    async def request(self, pool: str, address: str) -> str:
        """`address` (the swarm knows that it has it), or one that is free; with its prefix length.

        Raises Full, Invalid, StoreError.
        """
        subnet = _subnet(pool)
        asked = str(checks.ip(address)) if address else None
        search = NumberSearch(
            self._store,
            addresses.space(subnet),
            name=_cursor(subnet),
            claims=keys.swarm_prefix(subnet.prefix),
            key=lambda number: keys.swarm(subnet.prefix, addresses.text(subnet, number)),
            number=addresses.number,
        )
        search.begin((await self._store.get([search.cursor_key])).items.get(search.cursor_key))
        last: int | None = None

        async def make(failed: Failed) -> Plan[str]:
            nonlocal last
            if asked is not None:
                key = keys.swarm(subnet.prefix, asked)
                is_given = bool((await self._store.get([key])).items)
                return Plan(asked, (), () if is_given else (Put(key, b""),))
            if last is not None and failed:
                await search.collided(last)
            try:
                last = await search.propose()
            except SpaceExhausted as error:
                raise Full(
                    f"pool {subnet.prefix} is full: {error.size} of {error.size} addresses in use",
                    "create the network with a larger --subnet",
                ) from None
            chosen = addresses.text(subnet, last)
            key = keys.swarm(subnet.prefix, chosen)
            free: Compare = KeyAt(key, ABSENT)
            return Plan(chosen, (free,), (Put(key, b""), search.cursor()))

        given = await carry_out(self._store, make, f"an address of pool {subnet.prefix}")
        return f"{given}/{checks.prefix(subnet.prefix).prefixlen}"

    async def release(self, pool: str, address: str) -> None:
        """With the service that answers there. Raises StoreError."""
        key = keys.swarm(_subnet(pool).prefix, address)
        await self._release((await self._store.get([key])).items)

    async def release_pool(self, pool: str) -> None:
        """With all addresses that are still given. Raises StoreError."""
        subnet = _subnet(pool)
        await self._release((await self._store.snapshot(keys.swarm_prefix(subnet.prefix))).items)
        await remove_all(self._store, [keys.cursor(_cursor(subnet))])

    async def _release(self, given: Mapping[str, Item]) -> None:
        for item in given.values():
            project, _, service = item.value.decode().partition("/")
            if service:
                with suppress(NotFound):
                    await Intent(self._store, project=project).services.delete(service, cascade=True)
        await remove_all(self._store, list(given))


async def note(store: Store, prefix: str, address: str, service: Service) -> None:
    """Record the service at an address that a manager gave; if it has been released, the service goes at
    once.

    Raises StoreError.
    """
    key = keys.swarm(prefix, address)
    noted = f"{service.project}/{service.id}".encode()

    async def make(failed: Failed) -> Plan[bool]:
        item = (await store.get([key])).items.get(key)
        if item is None or item.value == noted:
            return Plan(item is not None, (), ())
        return Plan(True, (KeyAt(key, item.revision),), (Put(key, noted),))

    if not await carry_out(store, make, f"address {address} of service {service.name!r}"):
        await Intent(store, project=service.project).services.delete(service.id, cascade=True)


async def check(site: Site, request: NetworkRequest) -> None:
    """Raises IntentError, Invalid if hosts could not have the network: managers refuse it at once."""
    requested = options.read(request.options or {})
    if (name := requested.network) is None:
        return
    try:
        subnets = await site.transact(requested.project, lambda intent: intent.subnets.list(name))
    except NotFound:
        return
    there = [subnet.prefix for subnet in subnets]
    missing = [pool.pool for pool in request.pools if pool.pool not in there]
    if there and missing:
        raise IntentError(
            f"network {requested.network!r} has the subnet {', '.join(there)}, not {missing[0]}",
            "give that by --subnet",
        )


def _cursor(subnet: Subnet) -> str:
    return f"swarm-{subnet.prefix.replace('/', '_')}"


def _subnet(pool: str) -> Subnet:
    prefix = networks.prefix_of(pool)
    gateway = addresses.default_gateway(checks.prefix(prefix))
    return Subnet(id="swarm", name="swarm", network="swarm", prefix=prefix, gateway=gateway)


def settings_of(task: Container) -> ContainerSettings | None:
    """Return a task's service with the ports that its image exposes; None if the container is no task."""
    if SERVICE not in task.labels:
        return None
    ports = tuple(map(parse_port, sorted(task.config.exposed_ports or ())))
    return ContainerSettings(service=task.labels[SERVICE], ports=ports)


@dataclass(frozen=True, slots=True)
class SwarmServices:
    """See `TaskServices`."""

    engine: DockerEngine
    networks: networks.DockerNetworks

    async def labelled(
        self, intent: Intent, endpoint: ContainerEndpoint, port: Port, settings: ContainerSettings
    ) -> Service:
        return await service_for(intent, await self.networks.get(endpoint.engine_network), port, settings)

    async def virtual(self, intent: Intent, endpoint: ContainerEndpoint, task: Member) -> Service | None:
        docker, settings = await self.networks.get(endpoint.engine_network), task.swarm_service
        assert settings is not None
        network, name = await intent.networks.get(docker.network), settings.service or ""
        service = await serving.find(intent, called(name, network.name))
        may_create = service is None and task.readiness is Readiness.READY
        if may_create and (address := await self._virtual_address(docker.id, name)):
            # The managers release a removed service's address before its tasks have ended.
            given = await intent.store.get([keys.swarm(pool.prefix, address) for pool in docker.pools])
            service = await create(intent, network, settings, address) if given.items else None
        if service is None or not settings.ports:
            return None
        prefixes = {pool.subnet: pool.prefix for pool in docker.pools}
        for fixed in service.addresses:
            await note(intent.store, prefixes[fixed.subnet], fixed.address, service)
        return service

    async def _virtual_address(self, network: str, service: str) -> str | None:
        retry = Retry(max, first_s=0.05, last_s=3.2)
        for _ in range(_ADDRESS_REQUESTS):
            if (address := await self.engine.virtual_address(network, service)) is not None:
                return address
            await retry.pause()
        return None


async def create(intent: Intent, network: Network, settings: ContainerSettings, address: str) -> Service:
    """Create the service at a task's virtual address, unless another task was faster.

    It is found by its name in Docker. Raises IntentError, Invalid, StoreError.
    """
    name, ports = settings.service or "", settings.ports
    if not ports:
        raise Invalid(
            f"service {name!r} does not answer at its address {address}, because its image exposes no port",
            "add EXPOSE to the image, or create the service with '--endpoint-mode dnsrr'",
        )
    spec = ServiceSpec(
        name=called(name, network.name),
        network=network.id,
        ports=ports,
        addresses=(address,),
        aliases=(name,),
        is_declared=True,
    )
    try:
        service = await _create(intent, spec)
    except Taken:
        # The name is another's, such as a service's that labels made. Docker resolves it to this address for
        # its own containers.
        service = await _create(intent, replace(spec, aliases=()))
    return service


async def service_for(
    intent: Intent, docker: DockerNetwork, port: Port, settings: ContainerSettings
) -> Service:
    """As `serving.service_for`, for a task: a service that its labels create has an address of the swarm's.

    Managers give addresses without asking what else is in the network: any other would be given twice.
    """
    given = SwarmPools(intent.store)
    if not docker.pools or await serving.find_service(intent, port, settings.service or "") is not None:
        return await serving.service_for(intent, port, settings)
    prefix = docker.pools[0].prefix
    address = (await given.request(OF_SWARM + prefix, "")).partition("/")[0]
    try:
        return await serving.service_for(intent, port, replace(settings, addresses=(address,)))
    finally:
        service = await serving.find_service(intent, port, settings.service or "")
        if service is not None and address in service.ips:
            await note(intent.store, prefix, address, service)
        else:
            # A task on another host was faster, or it can't be.
            await given.release(OF_SWARM + prefix, address)


def called(service: str, network: str) -> str:
    """The name in Plait of a swarm's service, which is one for each of its networks: NAME.NETWORK."""
    return serving.shortened(f"{service}.{network}")


async def _create(intent: Intent, spec: ServiceSpec) -> Service:
    try:
        return await intent.services.create(spec)
    except Taken:
        if (service := await serving.find(intent, spec.name)) is None:
            raise
        return service
