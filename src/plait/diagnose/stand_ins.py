"""Ports that stand in for a Compose service without a container, so that its rules can be judged.

A stand-in has the networks and labels that its application's record has, the groups that name the service,
and an address that no port has. Without such a record it is in the adopted networks of its stopped
containers, or else in all networks of its project's containers.
"""

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from plait.diagnose.idle_services import WITHOUT_NETWORK
from plait.intent import Intent
from plait.intent.cluster.containers import read_containers
from plait.intent.errors import Ambiguous, NotFound, some
from plait.intent.lookup import names
from plait.intent.lookup.containers import PortLookup
from plait.intent.policy.workloads import groups_by_workload
from plait.model import checks
from plait.model.engines.container_records import RUNNING, ContainerRecord
from plait.model.engines.containers import CONTAINER
from plait.model.engines.docker import DockerNetwork
from plait.model.entities import FixedAddress, Network, Port, Subnet
from plait.model.security.policy import Group
from plait.store import keys
from plait.store.api import Store
from plait.store.reads import read_below, read_item

_STAND_IN = "stand-in-"
_LONGEST_NAME = 63
_MAC = "02:00:00:00:00:fd"


def stand_in(workload: str, network: str, groups: Iterable[str], project: str) -> Port:
    """Return a port of a service, without a host and addresses. `network` and `groups` are ids."""
    name = workload.replace("/", "-")
    return Port(
        id=f"{_STAND_IN}{network}-{name}",
        name=name[:_LONGEST_NAME],
        network=network,
        mac=_MAC,
        project=project,
        groups=tuple(sorted(set(groups))),
        namespace=_STAND_IN + workload,
        workload=workload,
    )


def is_stand_in(port: Port) -> bool:
    return port.id.startswith(_STAND_IN)


def absent_name(port: Port) -> str:
    """Return the service or container that a stand-in replaces."""
    return (port.namespace or "").removeprefix(_STAND_IN)


def _workload(record: ContainerRecord) -> str:
    return f"{record.application}/{record.service}"


def _runs_without_network(record: ContainerRecord) -> bool:
    return record.state == RUNNING and not record.project and set(record.networks) <= WITHOUT_NETWORK


class StandInLookup(PortLookup):
    """Also resolves a service by its own name, a stopped container of Compose, and a service without one.

    The last must be named by its application or by a security group.
    """

    def __init__(self, store: Store, project: str) -> None:
        super().__init__(store, project)
        self._intent = Intent(store, project=project)
        self._lent: set[FixedAddress] = set()

    async def of_containers(self, ref: str) -> list[Port]:
        name = ref.removeprefix(CONTAINER)
        running = await super().of_containers(ref)
        if running or not checks.is_workload(name):
            return running
        records = [record for record in (await read_containers(self._store)).records if record.application]
        stopped = [one for one in records if one.project == self._project and one.state != RUNNING]
        if own := [record for record in stopped if record.name == name]:
            ports = await self._stand_ins(_workload(own[0]), own)
            return [replace(port, namespace=_STAND_IN + name) for port in ports]
        if "/" in name:
            ports = await self._stand_ins(name, [record for record in stopped if _workload(record) == name])
            if ports and any(
                _workload(record) == name and _runs_without_network(record) for record in records
            ):
                raise NotFound(f"{name} runs in no network of its own", "see its network_mode in Compose")
            return ports
        workloads = {*map(_workload, stopped), *(port.workload or "" for port in await self.all())}
        for application in await self._intent.applications.list():
            workloads.update(f"{application.name}/{service.name}" for service in application.services)
        named = sorted(workload for workload in workloads if workload.partition("/")[2] == name)
        if named[1:]:
            raise Ambiguous(f"{name!r} means {some('service', named)}", "name one of them")
        return await self.of_containers(named[0]) if named else []

    async def _stand_ins(self, workload: str, stopped: Sequence[ContainerRecord]) -> list[Port]:
        store, project = self._store, self._project
        name, _, service_name = workload.partition("/")
        application = await self._intent.applications.named(name)
        service = application.service_named(service_name) if application else None
        groups = [*(await groups_by_workload(store, project)).get(workload, ())]
        if service is None and not groups and not stopped:
            return []
        siblings = [port for port in await self.all() if port.application == name]
        networks, hosts = {port.network for port in siblings}, [port.host for port in siblings]
        networks = await self._adopted_networks(stopped) or networks
        if service is not None:
            groups += (
                group.id for group in (await names.find_all(store, Group, project, service.groups)).values()
            )
            declared = await names.find_all(store, Network, project, service.networks)
            networks = {network.id for network in declared.values()} or networks
            hosts = [*service.hosts, *hosts]
        return [
            replace(
                stand_in(workload, network, groups, project),
                host=next(iter(hosts), None),
                addresses=await self._free_addresses(network),
            )
            for network in sorted(networks)
        ]

    async def _adopted_networks(self, records: Sequence[ContainerRecord]) -> set[str]:
        """Return the ids of the containers' networks; none unless all of them are adopted."""
        dockers = await read_below(self._store, DockerNetwork, keys.DOCKER) if records else []
        own = (docker for docker in dockers if docker.project == self._project)
        ids = {(docker.host, docker.bridge.name): docker.network for docker in own if docker.bridge}
        joined = {(record.host, name) for record in records for name in record.networks}
        return {ids[key] for key in joined} if joined <= ids.keys() else set()

    async def _free_addresses(self, network: str) -> tuple[FixedAddress, ...]:
        """Return the last free address of each IP version."""
        free: dict[int, FixedAddress] = {}
        for subnet in await read_below(self._store, Subnet, keys.subnet.prefix(network)):
            prefix = checks.prefix(subnet.prefix)
            for index in () if subnet.version in free else range(prefix.num_addresses - 2, 0, -1):
                fixed = FixedAddress(subnet.id, str(prefix[index]))
                is_taken = fixed in self._lent or fixed.address == subnet.gateway
                if not is_taken and not await read_item(self._store, keys.address(subnet.id, fixed.address)):
                    free[subnet.version] = fixed
                    break
        self._lent.update(free.values())
        return tuple(free[version] for version in sorted(free))
