"""podman's networks, which have the same record and the same life as Docker's.

podman reports no removal. But a host has only one network of a name, so the record's id follows from the
name, and a creation means that this host's former network is gone.

Rule 1: a creation with other options first removes the former network, as `docker network rm` does.
Rule 2: the network in Plait may outlast that, for example for another host. If it then keeps an option that
the creation has dropped, the creation is refused. A host's first creation may leave options out.
Rule 3: a creation with the former options changes nothing, and needs no store.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass

import msgspec

from plait.agent.frontend import Site
from plait.agent.replica.records import NeedsStore
from plait.frontends.engines import options
from plait.frontends.engines.options import NetworkOptions
from plait.frontends.engines.provisioning import ProvisionedNetwork, SubnetRequest, give_up, provide, release
from plait.intent import Intent, IntentError, InUse, NotFound, Stale
from plait.intent.cluster.docker import docked_networks, remove_docker, write_docker
from plait.intent.lookup.listing import routers_on
from plait.intent.lookup.physical_networks import load_external
from plait.model.engines.docker import DockerNetwork, podman_id
from plait.model.entities import DEFAULT_PROJECT, Network, Port, Subnet
from plait.model.routing.host_uplink import is_host_uplink
from plait.model.view.screening import confined_hosts
from plait.store import keys
from plait.store.api import StoreError, StoreUnavailable
from plait.store.reads import read_below, read_objects

INTERNAL, IPV6 = "--internal", "--ipv6"


@dataclass(frozen=True, slots=True, kw_only=True)
class Creation:
    """`podman network create NAME`, for the network `plait_name`. `given`: see `DockerNetwork.given`."""

    name: str
    plait_name: str
    requested: NetworkOptions
    given: tuple[str, ...]
    subnets: Sequence[SubnetRequest] = ()


class PodmanNetworks:
    """The podman networks of this host."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._own = site.own
        self._host = site.config.host
        self._own.writer.tidy = self._own.writer.tidy or release  # Docker's driver has its own.

    async def create(
        self, creation: Creation, check: Callable[[ProvisionedNetwork], None]
    ) -> tuple[list[Subnet], list[str]]:
        """Return a network's subnets, and the names of the groups of its containers.

        Raises IntentError, Invalid, StoreError, and what `check` raises.
        """
        project, key = creation.requested.project, self._key(creation.name)
        stored = await self._site.transact(project, lambda at: read_objects(at.store, DockerNetwork, [key]))
        former = next(iter(stored), None)
        is_edited = former is not None and former.given != creation.given

        async def work(intent: Intent) -> tuple[list[Subnet], list[str]]:
            await self._provide(intent, creation, check, is_recorded=former is not None and not is_edited)
            (record,) = await read_objects(intent.store, DockerNetwork, [key])
            groups = [group.name for group in await intent.groups.list() if group.id in record.groups]
            return await intent.subnets.list(record.network), groups

        try:
            if former is not None and is_edited:
                await self._remove(former)
                await _refuse_dropped(Intent(self._site.store, project=former.project), former, creation)
            subnets, groups = await self._site.transact(project, work)
        except BaseException as error:
            if former is not None and is_edited:
                await self._restore(former)
            if isinstance(error, StoreUnavailable):
                raise StoreUnavailable(f"a new or changed network needs the store, but {error}") from None
            raise
        await self._own.use_network(project, subnets[0].network)
        await self._own.stored()
        return subnets, groups

    def note_use(self, creation: Creation, network: str, groups: Iterable[str]) -> None:
        """Record a network (an id) that podman has created before the agent kept records, or lost its own."""
        if (key := self._key(creation.name)) not in self._own.records.items:
            self._own.records.change({key: self._record(creation, network, tuple(sorted(groups)))})

    def given_in(self, network: str) -> set[str]:
        """Return the arguments of this host's podman networks that stand for a network (an id)."""
        records = self._own.records.dockers()
        return {argument for record in records if record.network == network for argument in record.given}

    def _key(self, name: str) -> str:
        return keys.docker(self._host, podman_id(name))

    def _record(self, creation: Creation, network: str, groups: tuple[str, ...]) -> DockerNetwork:
        return DockerNetwork(
            host=self._host,
            id=podman_id(creation.name),
            network=network,
            project=creation.requested.project,
            groups=groups,
            is_internal=INTERNAL in creation.given,
            given=creation.given,
        )

    async def _provide(
        self,
        intent: Intent,
        creation: Creation,
        check: Callable[[ProvisionedNetwork], None],
        *,
        is_recorded: bool,
    ) -> None:
        if not is_recorded and intent.store is self._own.records:
            raise NeedsStore("other hosts' records may have security groups")
        requested = creation.requested

        async def keep(provided: ProvisionedNetwork) -> None:
            check(provided)
            if is_recorded:
                return
            record = msgspec.structs.replace(
                self._record(creation, provided.network.id, provided.groups),
                external=provided.external,
                is_made=provided.is_new,
                router=None if requested.router is None else (await intent.routers.get(requested.router)).id,
            )
            await write_docker(intent.store, record)

        try:
            await provide(
                intent,
                creation.plait_name,
                requested,
                creation.subnets,
                is_internal=INTERNAL in creation.given,
                keep=keep,
                resumes=self._host not in confined_hosts(self._site.engine.view),
            )
        except NotFound:
            raise
        except IntentError as error:
            with suppress(NotFound, StoreError):
                network = await intent.networks.get(creation.plait_name)
                others = await docked_networks(self._site.store, network.id)
                if others or not network.is_kept:
                    problem = f"{error.problem}{_users(others)}"
                    raise IntentError(problem, f"{error.way_out}{_renewal(network, others)}") from None
            raise

    async def _remove(self, former: DockerNetwork) -> None:
        with suppress(NotFound):
            await self._own.use_network(former.project, former.network)
        self._own.records.change({keys.docker(self._host, former.id): None})
        await self._own.write()
        await self._own.replica.refresh()

    async def _restore(self, former: DockerNetwork) -> None:
        """Without its record, the next attempt would count as a first one. A kept network has its own."""
        network = self._own.records.find(Network, keys.network(former.network))
        if network is not None and not network.is_kept:
            self._own.records.change({keys.docker(self._host, former.id): former})
            await self._own.stored()


async def _refuse_dropped(intent: Intent, former: DockerNetwork, creation: Creation) -> None:
    """Apply rule 2 after the former network's removal. Raises IntentError."""
    try:
        network = await intent.networks.get(former.network)
    except NotFound:
        return
    others = await docked_networks(intent.store, network.id)
    is_same = network.project == creation.requested.project and creation.plait_name in (
        network.name,
        network.id,
    )
    if not is_same or (network.is_kept and not others):
        return
    dropped = (argument for argument in former.given if argument not in creation.given)
    if kept := [
        one for one in dropped if await _is_in_force(intent, network, one, creation.requested, others)
    ]:
        raise IntentError(
            f"network {network.name!r} still has {', '.join(kept)}{_users(others)}",
            f"take the change back{_renewal(network, others)}",
        )


async def _is_in_force(
    intent: Intent, network: Network, argument: str, wanted: NetworkOptions, others: Sequence[DockerNetwork]
) -> bool:
    """Whether a network has what an argument has given it. `provide` refuses most other values."""
    if argument == INTERNAL:
        return network.is_internal
    if argument == IPV6:
        return any(subnet.version == 6 for subnet in await intent.subnets.list(network.id))
    name, _, value = argument.partition("=")
    if not options.is_for_driver(name) or name == options.PUBLISH:
        return False  # Without --subnet and --gateway, any are as good.
    had, routers = options.read({name: value}), await routers_on(intent.store, network.id)
    if had.router is not None and had.router != wanted.router:
        return any(had.router in (router.name, router.id) for router in routers)
    if had.external is not None and had.external != wanted.external:
        with suppress(NotFound):
            outside = (await load_external(intent.store, intent.project, had.external)).network
            gateways = (router.gateway.network for router in routers if router.gateway)
            return not is_host_uplink(outside) and outside.id in gateways
    if had.groups and not wanted.groups:
        return any(other.groups for other in others)
    if had.metadata and wanted.metadata is None:
        return network.reaches_metadata
    in_force = {"vni": network.vni, "mtu_bytes": network.mtu_bytes, "transport": network.transport_choice}
    for field, has in in_force.items():
        # The remedy of `provide`, to leave the option out, would be refused by rule 2.
        if has is not None and getattr(had, field) == has and getattr(wanted, field) not in (None, has):
            return True
    of_engine = network.of_engine.options if network.of_engine else ()
    return any(
        getattr(had, field, None) is not None and getattr(wanted, field) is None for field in of_engine
    )


def _users(others: Iterable[DockerNetwork]) -> str:
    hosts = sorted({other.host for other in others})
    return f" (in use on {', '.join(hosts)})" if hosts else ""


def _renewal(network: Network, others: Iterable[DockerNetwork]) -> str:
    """Return the further remedy that replaces a network, unless Docker has it."""
    if not all(other.is_of_podman for other in others):
        return ""
    project = "" if network.project == DEFAULT_PROJECT else f" --project {network.project}"
    return f"; or remove it on all hosts, and run 'plait podman forget {network.name}{project}'"


async def forget(intent: Intent, name: str) -> Network:
    """Remove a network that podman has removed on all hosts, and return it. Raises IntentError."""
    network = await intent.networks.get(name)
    records = await docked_networks(intent.store, network.id)
    ports = await read_below(intent.store, Port, keys.port.prefix(network.id))
    if all(port.is_auxiliary for port in ports):
        for record in (record for record in records if record.is_of_podman):
            await remove_docker(intent.store, record.host, record.id)
    await give_up(intent, network.id)
    try:
        await intent.networks.get(network.id)
    except NotFound:
        return network
    for record in (record for record in records if record.is_of_podman):
        with suppress(Stale):  # The next creation has to know its options.
            if not await read_objects(intent.store, DockerNetwork, [keys.docker(record.host, record.id)]):
                await write_docker(intent.store, record)
    remedy = f"'plait port list --network {network.name}' shows its ports; routes and peerings count, too"
    raise InUse(f"network {network.name!r} is in use", remedy)
