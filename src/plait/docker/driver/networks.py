"""The network in Plait of each Docker network on this host, and Docker's pools of addresses.

Hosts agree by the name in Plait (`-o plait.network=web`); a Docker network that names none has one of its
own. Docker repeats neither after a restart, so the store has the assignment.

Docker asks for a pool before it names the network, and for an address with nothing but the pool's
id. So the id is one that the network will have, too: the prefix, counted among those of this host's Docker
networks that have the same. Nothing has to be remembered between the two calls, and nothing is left of a
network that never came.

    RequestPool 10.0.0.0/24                -> 10.0.0.0/24, or 10.0.0.0/24#2 if a network here has it
    CreateNetwork with the pool 10.0.0.0/24   has that id from now on

A pool that Docker leaves to us may turn out to be for a network that exists, with other subnets. It is a mere
name then: containers have addresses of the network's subnets.

Docker repeats RequestPool until it likes the prefix, and holds every one that it did not like. So prefixes
that the host reaches otherwise are not proposed, and `ProposedPrefixes` ends the loop where Docker likes
none. Source: moby, daemon/libnetwork/ipams/remote and netutils.InferReservedNetworks.
"""

import asyncio
import random
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from collections.abc import Set as AbstractSet
from contextlib import nullcontext, suppress
from functools import partial

import msgspec

from plait.agent.frontend import Site
from plait.agent.replica.records import NeedsStore
from plait.docker.adoption.records import Adoptions, ExpectedAddresses, Inspections
from plait.docker.driver.protocol import DOCKERS_OWN, NetworkRequest, Pool, PoolRequest
from plait.frontends.engines import options
from plait.frontends.engines.labels import is_ours
from plait.frontends.engines.options import NetworkOptions
from plait.frontends.engines.provisioning import (
    ProvisionedNetwork,
    SubnetRequest,
    beside_swarm,
    keep_in,
    propose_prefix,
    provide,
    release,
)
from plait.frontends.publishing import network_has_egress
from plait.intent import Intent, NotFound
from plait.intent.cluster.docker import docker_networks, write_docker
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.codec import decode
from plait.model.engines.docker import BRIDGE, DockerNetwork, DockerPool, is_swarm_id
from plait.model.entities import Network, Subnet
from plait.model.networks import addresses
from plait.model.view.records import RoutedSubnet
from plait.model.view.screening import confined_hosts
from plait.net.docker.networks import ListedNetwork
from plait.net.host_uplink import link
from plait.store import keys
from plait.store.api import Store, StoreUnavailable
from plait.store.transaction import Abandoned, in_one_commit

OF_SWARM = "swarm:"
"""Prefix of the ids of pools that a swarm's managers requested."""
OF_TASKS = "tasks:"
"""Prefix of the ids of pools whose network a node holds already. The swarm has chosen their addresses."""
MOST_PROPOSED = 64
"""Limit of prefixes that Docker may hold at a time without a network."""


class ProposedPrefixes:
    """Prefixes chosen for Docker, until Docker releases them or makes a network of them."""

    def __init__(self) -> None:
        self._held = Counter[str]()

    def __contains__(self, prefix: str) -> bool:
        return prefix in self._held

    def __iter__(self) -> Iterator[str]:
        return iter(self._held)

    def add(self, prefix: str) -> None:
        """Raises Invalid if Docker holds too many: an error is all that ends its loop."""
        if self._held.total() >= MOST_PROPOSED:
            raise Invalid(
                f"Docker takes {prefix} for no new network, because this host reaches it otherwise",
                "use "
                f"'--subnet {prefix}' if the network is to have it all the same, or choose another prefix",
            )
        self._held[prefix] += 1

    def discard(self, prefix: str) -> None:
        """Forget one proposal of the prefix, if there is any."""
        self._held -= Counter([prefix])

    def clear(self) -> None:
        """Forget all: the Docker that held them has ended."""
        self._held.clear()


def id_of(prefix: str, taken: AbstractSet[str]) -> str:
    """The id that the next pool with this prefix has, beside those that are taken."""
    id, number = prefix, 1
    while id in taken:
        number += 1
        id = f"{prefix}#{number}"
    return id


def prefix_of(id: str) -> str:
    """The prefix of a pool. Raises Invalid for what is no id of ours."""
    return str(checks.prefix(id.removeprefix(OF_SWARM).removeprefix(OF_TASKS).partition("#")[0]))


class GivenPool(msgspec.Struct, frozen=True):
    """A pool with the id that Docker will know it by; `gateway` with prefix length, or ""."""

    id: str
    prefix: str
    gateway: str


class DockerNetworks:
    """The Docker networks of this host."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._host = site.config.host
        self._chance = random.Random()
        self._young: set[str] = set()
        self._proposed = ProposedPrefixes()
        self._own = site.own
        self._own.replica.is_needed = True
        self._own.writer.tidy = self._release_network
        self.adoptions = Adoptions(site.own.records)
        self.expected = ExpectedAddresses()
        self.held: Collection[str] = ()
        """The ids of a swarm's networks, which stay while Docker has no task in them."""
        self._creating_for_swarm, self._creating_new = asyncio.Lock(), asyncio.Lock()
        self.inspections = Inspections()
        self.removal_watchers: list[Callable[[str, DockerNetwork | None], Awaitable[None]]] = []
        """Each gets a removed network's id and record, while Docker waits."""
        self.names: dict[str, str] = {}
        """Ids of all networks that Docker has, also of other drivers, by its names for them."""
        self.mislabelled: dict[str, str] = {}
        """Ids of those with a label meant to filter containers: Docker passes no labels to drivers."""
        self.ignored_labels: dict[str, str] = {}
        """Another label that is meant as an option of Plait's, by the id of its network."""
        self.bridged_versions = {4, 6}
        """The IP versions for which one of Docker's bridges may publish ports."""

    def know(self, listed: Collection[ListedNetwork]) -> None:
        """Take over the names and labels of all networks that Docker has."""
        self.names = {docker.name: docker.id for docker in listed}
        bridges = [docker for docker in listed if docker.driver == BRIDGE and not docker.internal]
        self.bridged_versions = {4 for docker in bridges if docker.has_ipv4}
        self.bridged_versions |= {6 for docker in bridges if docker.has_ipv6}
        labelled = [
            (docker.id, label) for docker in listed for label in docker.labels or {} if is_ours(label)
        ]
        self.mislabelled = {id: label for id, label in labelled if options.may_filter(label)}
        self.ignored_labels = {id: label for id, label in labelled if not options.may_filter(label)}

    def name_of(self, id: str) -> str:
        """Return Docker's name of a network; "" if it is not known."""
        return next((name for name, known in self.names.items() if known == id), "")

    async def get(self, id: str) -> DockerNetwork:
        """Raises NotFound, StoreError."""
        if (docker := await self.find(id)) is None:
            raise NotFound(
                f"Docker network {id[:12]!r} stands for no network of Plait's",
                "'docker network rm' it, and create it again",
            )
        return docker

    async def find(self, id: str) -> DockerNetwork | None:
        """None: this host has no such Docker network. Raises StoreError."""
        await self._own.loaded()
        return self._own.records.find(DockerNetwork, keys.docker(self._host, id))

    async def all(self) -> list[DockerNetwork]:
        """Raises StoreError."""
        await self._own.loaded()
        recorded = await docker_networks(self._own.records, self._host)
        return [docker for docker in recorded if not docker.is_of_podman]

    async def with_pool(self, id: str) -> tuple[DockerNetwork, DockerPool]:
        """The Docker network that has the pool, as `get`. Raises NotFound, StoreError."""
        match = _with_pool(id, await self.all())
        if match is not None:
            return match
        raise NotFound(
            f"pool {id!r} stands for no network of Plait's",
            "'docker network rm' it, and create it with both '--driver plait' and '--ipam-driver plait'",
        )

    async def pool(self, wanted: PoolRequest) -> GivenPool:
        """A pool for a network that comes next: the prefix that was asked for, or a new one.

        `--ipam-opt plait.network=NAME` asks for what that network has. Raises Invalid, StoreError, OSError.
        """
        if wanted.sub_pool:
            raise Invalid(
                f"--ip-range {wanted.sub_pool} is for hosts that don't know of each other",
                "leave it out, or restrict the addresses with 'plait subnet set --pool'",
            )
        taken = await self._pool_ids()
        subnet = await self._named_subnet(options.read(wanted.options or {}), version=6 if wanted.v6 else 4)
        if wanted.prefix:
            prefix = str(checks.prefix(wanted.prefix))
        elif subnet is not None and not self._is_refused(subnet):
            prefix = subnet.prefix
        else:
            used = {*map(prefix_of, taken), *self._proposed}
            prefix = await propose_prefix(
                6 if wanted.v6 else 4,
                used,
                self._chance,
                self._site.links,
                self._site.engine.view,
                length=wanted.length,
            )
        if not wanted.prefix:
            self._proposed.add(prefix)
        gateway = addresses.default_gateway(checks.prefix(prefix))
        if subnet is not None and subnet.prefix == prefix:
            gateway = subnet.gateway
        length = checks.prefix(prefix).prefixlen
        return GivenPool(id_of(prefix, taken), prefix, "" if gateway is None else f"{gateway}/{length}")

    async def pool_for_tasks(self, wanted: PoolRequest) -> GivenPool:
        """As `pool`, for the first task of a swarm's network on this host."""
        held = (docker for docker in await self.all() if docker.id in self.held)
        if any(pool.prefix == wanted.prefix for docker in held for pool in docker.pools):
            return GivenPool(OF_TASKS + wanted.prefix, wanted.prefix, "")
        return await self.pool(msgspec.structs.replace(wanted, sub_pool=""))  # The leader keeps to it.

    def _is_refused(self, subnet: Subnet) -> bool:
        """Whether Docker has refused a subnet's prefix, only because Plait itself routes it on this host."""
        is_routed = self._site.engine.view.get(RoutedSubnet, subnet.id) is not None
        return is_routed and subnet.prefix in self._proposed

    def release_pool(self, id: str) -> None:
        """Docker has no use for a pool that it got. Raises Invalid for what is no id of ours."""
        self._proposed.discard(prefix_of(id))

    async def create(self, request: NetworkRequest) -> None:
        """Let a Docker network stand for the one that it names, which is made if there is none.

        A repeated call changes nothing. Raises IntentError, Invalid, StoreError; then what was
        made for it is gone again.
        """
        # Docker may create a swarm's network while the node begins to hold it.
        async with self._creating_for_swarm if is_swarm_id(request.network_id) else nullcontext():
            if await self.find(request.network_id) is None:
                await self._create(request)

    async def _create(self, request: NetworkRequest) -> None:
        is_of_swarm = is_swarm_id(request.network_id)
        for pool in request.pools:
            _check_pool(pool, is_of_swarm=is_of_swarm)
        requested = options.read(request.driver_options)
        await self._own.stored()  # The removal of a former network of this name comes first.
        try:
            # A swarm's network is that of all nodes, and a controller does not run on its hosts' kernels.
            if not is_of_swarm and self._site.has_agent:
                await self._check_versions(request.pools, requested)
            work = partial(self._provide_soon, request=request, requested=requested)
            await self._site.transact(requested.project, work)
        except StoreUnavailable as error:
            raise StoreUnavailable(f"a new or changed network needs the store, but {error}") from None
        for pool in request.pools:
            self._proposed.discard(str(checks.prefix(pool.pool)))
        await self._own.stored()
        await self._own.sync()

    async def _check_versions(self, pools: Iterable[Pool], requested: NetworkOptions) -> None:
        """Raises Invalid if the kernel lacks a pool's IP version, as a bridge does.

        A network that has this version already passes: its containers use IPv4 here, and both elsewhere.
        """
        for pool in pools:
            version = checks.prefix(pool.pool).version
            if version not in link.versions() and not await self._named_subnet(requested, version=version):
                raise Invalid(
                    f"subnet {pool.pool} needs IPv6, which this host's kernel lacks",
                    "create the network without IPv6, or first on a host that has IPv6",
                )

    async def _provide_soon(self, intent: Intent, request: NetworkRequest, requested: NetworkOptions) -> None:
        """As `_provide`, but a new network takes one commit, because Docker waits for each round trip."""

        async def provide_new(store: Store) -> None:
            with suppress(NotFound):
                await intent.on(store).networks.get(_name_of(request, requested))
                raise Abandoned  # A network that exists may have to be waited for.
            await self._provide(intent.on(store), request, requested)

        if intent.store is not self._own.records:
            with suppress(Abandoned):
                async with self._creating_new:  # Two at once would choose the same VNI.
                    await in_one_commit(intent.store, provide_new)
                return
        await self._provide(intent, request, requested)

    async def _provide(self, intent: Intent, request: NetworkRequest, requested: NetworkOptions) -> None:
        """In the replica this succeeds only for a network that is as requested already."""
        pooled = [str(checks.prefix(pool.pool)) for pool in request.pools]

        async def note(provided: ProvisionedNetwork) -> None:
            taken = await self._pool_ids()
            subnets = zip(pooled, provided.subnets, strict=True)
            adoption = self.adoptions.of_network(provided.network.id)
            docker = DockerNetwork(
                host=self._host,
                id=request.network_id,
                network=provided.network.id,
                project=requested.project,
                pools=tuple(
                    DockerPool(id_of(prefix, taken), subnet.id, subnet.prefix) for prefix, subnet in subnets
                ),
                groups=provided.groups or self._former_groups(intent, provided.network.id),
                external=provided.external,
                is_internal=request.is_internal,
                is_made=provided.is_new or (adoption is not None and adoption.is_made),
                bridge=adoption.bridge if adoption is not None and adoption.swap is not None else None,
                router=None if requested.router is None else (await intent.routers.get(requested.router)).id,
                listen=requested.listen,
                has_docker_gateway=requested.has_docker_gateway,
                lacks_host_uplink=requested.lacks_host_uplink,
                earlier_containers=None if self._site.has_agent else (),
            )
            if docker.is_of_swarm and provided.is_new:
                await _leave_reserve(intent, provided.subnets)
            self._young.add(docker.id)
            await write_docker(intent.store, docker)

        await provide(
            intent,
            _name_of(request, requested),
            requested,
            [
                SubnetRequest(prefix, pool.gateway.partition("/")[0], prefix in self._proposed)
                for prefix, pool in zip(pooled, request.pools, strict=True)
            ],
            is_internal=request.is_internal,
            keep=note,
            resumes=self._host not in confined_hosts(self._site.engine.view),
        )

    def _former_groups(self, intent: Intent, network: str) -> tuple[str, ...]:
        """Return the groups of a network's containers that only the store could confirm. Raises NeedsStore.

        Another host's Docker network may name them, so the replica needs a former one of this host.
        """
        if intent.store is not self._own.records:
            return ()
        stored = self._own.records.stored.get(keys.docker.prefix(self._host), {}).values()
        former = [docker for value in stored if (docker := decode(DockerNetwork, value)).network == network]
        if not former:
            raise NeedsStore("the network is new on this host")
        return tuple(sorted({group for docker in former for group in docker.groups}))

    async def keep_in(self, docker: DockerNetwork) -> None:
        """Mark the network of an internal Docker network as internal, which a command may have undone.

        Raises IntentError, StoreError.
        """
        network = self._own.records.find(Network, keys.network(docker.network))
        if docker.is_internal and network is not None:
            await self._site.transact(docker.project, partial(keep_in, network=network))

    async def remove(self, id: str) -> None:
        """Remove a Docker network; a network made for Docker alone is removed with its last Docker network.

        Raises StoreError.
        """
        if (docker := await self.find(id)) is not None and id not in self.held:
            await self.forget(id)
        for watcher in self.removal_watchers:
            await watcher(id, docker)

    async def forget(self, id: str) -> None:
        """Remove a Docker network's record, which frees the ids of its pools."""
        self._young.discard(id)
        self._own.records.change({keys.docker(self._host, id): None})
        await self._own.stored()

    async def _release_network(self, intent: Intent, docker: DockerNetwork) -> None:
        if self.adoptions.of_network(docker.network) is None:
            await release(intent, docker)

    async def any_has_egress(self, ids: AbstractSet[str | None]) -> bool:
        """Whether one of these Docker networks may have egress, as other drivers' do. Raises StoreError."""
        dockers = {docker.id: docker for docker in await self.all()} if ids else {}
        for id in ids:
            if id is None or (docker := dockers.get(id)) is None or docker.has_docker_gateway:
                return True
            if await network_has_egress(self._site, docker.project, docker.network, docker.external):
                return True
        return False

    def is_young(self, id: str) -> bool:
        """Whether the Docker that runs may be about to know it: it was made in that one's life."""
        return id in self._young

    def settle(self) -> None:
        """Forget unfinished networks and prefixes after Docker has ended: the next Docker won't know them."""
        self._young.clear()
        self._proposed.clear()

    async def _pool_ids(self) -> set[str]:
        return {pool.id for docker in await self.all() for pool in docker.pools}

    async def _named_subnet(self, requested: NetworkOptions, *, version: int) -> Subnet | None:
        """The first subnet of that family of the network that is named, if there is one."""
        if (name := requested.network) is None:
            return None
        try:
            subnets = await self._site.transact(requested.project, lambda intent: intent.subnets.list(name))
        except NotFound:
            return None
        return next((subnet for subnet in subnets if subnet.version == version), None)


def _name_of(request: NetworkRequest, requested: NetworkOptions) -> str:
    return requested.network or f"docker-{request.network_id[:12]}"


def _with_pool(id: str, dockers: Iterable[DockerNetwork]) -> tuple[DockerNetwork, DockerPool] | None:
    return next(((docker, pool) for docker in dockers for pool in docker.pools if pool.id == id), None)


async def _leave_reserve(intent: Intent, subnets: Iterable[Subnet]) -> None:
    """Keep the addresses that Plait chooses, such as a proxy's, apart from those that a swarm assigns."""
    for subnet in subnets:
        if subnet.version == 4:
            own = beside_swarm(subnet.prefix)
            await intent.subnets.set(
                subnet.id, pool=(addresses.text(subnet, own[0]), addresses.text(subnet, own[-1]))
            )


def _check_pool(pool: Pool, *, is_of_swarm: bool) -> None:
    """Raises Invalid for a pool that would not do on several hosts."""
    if pool.address_space == DOCKERS_OWN and not is_of_swarm:
        raise Invalid(
            "every host's Docker would give the same addresses",
            "create the network with '--ipam-driver plait'",
        )
    for name, address in (pool.aux_addresses or {}).items():
        raise Invalid(
            f"--aux-address {name}={address.partition('/')[0]} can't be reserved by Docker",
            f"leave it out, and 'plait port create {name} --network NETWORK --address ADDRESS' reserves it",
        )
