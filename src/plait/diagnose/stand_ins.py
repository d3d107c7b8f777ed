"""Ports that stand in for a Compose service without a container, so that its rules can be judged.

A stand-in has the networks and labels that its application's record has, the groups that name the service,
and an address that no port has. Without such a record it is in all networks of its project's containers.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from plait.intent import Intent
from plait.intent.cluster.containers import read_containers
from plait.intent.errors import Ambiguous, some
from plait.intent.lookup import names
from plait.intent.lookup.containers import PortLookup
from plait.intent.policy.workloads import groups_by_workload
from plait.model import checks
from plait.model.engines.container_records import RUNNING
from plait.model.engines.containers import CONTAINER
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
        known = await read_containers(self._store, project=self._project)
        stopped = (record for record in known.records if record.application and record.state != RUNNING)
        containers = {record.name: f"{record.application}/{record.service}" for record in stopped}
        if name in containers:
            ports = await self._stand_ins(containers[name], is_known=True)
            return [replace(port, namespace=_STAND_IN + name) for port in ports]
        if "/" in name:
            return await self._stand_ins(name, is_known=name in containers.values())
        workloads = {*containers.values(), *(port.workload or "" for port in await self.all())}
        named = sorted(workload for workload in workloads if workload.partition("/")[2] == name)
        if named[1:]:
            raise Ambiguous(f"{name!r} means {some('service', named)}", "name one of them")
        return await self.of_containers(named[0]) if named else []

    async def _stand_ins(self, workload: str, *, is_known: bool) -> list[Port]:
        store, project = self._store, self._project
        name, _, service_name = workload.partition("/")
        application = await self._intent.applications.named(name)
        service = application.service_named(service_name) if application else None
        groups = [*(await groups_by_workload(store, project)).get(workload, ())]
        if service is None and not groups and not is_known:
            return []
        siblings = [port for port in await self.all() if port.application == name]
        networks, hosts = {port.network for port in siblings}, [port.host for port in siblings]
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
