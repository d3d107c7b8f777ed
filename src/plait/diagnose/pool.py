"""The notices about hosts without an agent, and about their controllers.

A missing feature is reported only while a port or service needs it. Nothing in the store shows a need for DNS
over TCP, metrics or the fast path, and a cluster that encrypts is a problem of the host's driver.
"""

from collections.abc import Iterator, Mapping, Sequence, Set

from plait.intent.cluster.host_states import Pool
from plait.intent.errors import some
from plait.model.cluster.pool import AgentlessHost
from plait.model.entities import Network, Port, Problem
from plait.model.health import fault_kinds
from plait.model.routing.host_uplink import is_host_uplink
from plait.model.routing.routers import Router, RouterInterface
from plait.model.services import Backend, Service
from plait.store import keys
from plait.store.api import Item, Store
from plait.store.reads import read_all, readable


async def pool_notices(store: Store, pool: Pool) -> list[Problem]:
    """Raises StoreError."""
    if not pool.hosts:
        return []
    prefixes = [keys.SERVICES, keys.ROUTERS, *map(keys.bound.prefix, pool.hosts)]
    services, routers, *bound = await store.snapshots(prefixes)
    checked, leaving = _checked_ports(services.items), await _networks_on_host_uplink(store, routers.items)
    return [
        *_controller_notices(pool),
        *(
            fault_kinds.FEATURE_MISSING(feature=feature, effect=effect, users=users).of("host", host.name)
            for host, ports in zip(pool.hosts.values(), bound, strict=True)
            for feature, effect, users in _needs(host, list(readable(Port, ports.items)), checked, leaving)
        ),
    ]


def _controller_notices(pool: Pool) -> Iterator[Problem]:
    """Yield a notice for each member that is down, or that a connected host does not reach."""
    connected = pool.hosts.keys() & {host for each in pool.controllers.values() for host in each.callers}
    for name, member in sorted(pool.present_members().items()):
        if (running := pool.controllers.get(name)) is None:
            if not member.is_retired:
                yield fault_kinds.CONTROLLER_DOWN(controller=name).of("controller", name)
        elif absent := connected.difference(running.callers):
            targets = " and ".join(target.removeprefix("ssl:") for target in member.targets)
            fault = fault_kinds.CONTROLLER_UNREACHED(hosts=some("host", sorted(absent)), targets=targets)
            yield fault.of("controller", name)


def _needs(
    host: AgentlessHost, ports: Sequence[Port], checked: Set[str], leaving: Set[str]
) -> Iterator[tuple[str, str, str]]:
    """Yield each missing feature that the host's ports need, the effect, and these ports."""
    in_userspace = ports if host.datapath == "netdev" else ()
    for feature, effect, users in (
        ("health checks", "backends count as alive", [port for port in ports if port.id in checked]),
        ("metadata", "guests get none", [port for port in ports if port.has_metadata]),
        (
            "the host uplink",
            "there is no egress",
            [port for port in ports if port.network in leaving and not host.docker],
        ),
        (
            "isolated devices",
            "endpoints can reach its kernel, unless you isolated theirs",
            [port for port in in_userspace if not (host.docker and (port.workload or port.namespace))],
        ),
        (
            "flushes of cached flows",
            "one may outlive a removed rule",
            [port for port in in_userspace if port.groups],
        ),
    ):
        if users:
            yield feature, effect, some("port", sorted({port.shown_name for port in users}))


def _checked_ports(records: Mapping[str, Item]) -> set[str]:
    """Return the ids of the ports that are backends with a health check."""
    checked = {each.id for each in readable(Service, _part(records, keys.SERVICES, "info")) if each.health}
    backends = readable(Backend, _part(records, keys.SERVICES, "backend"))
    return {backend.port for backend in backends if backend.port and backend.service in checked}


async def _networks_on_host_uplink(store: Store, records: Mapping[str, Item]) -> set[str]:
    """Return the ids of the networks whose router has its gateway on the host uplink."""
    routers = readable(Router, _part(records, keys.ROUTERS, "info"))
    gateways = {router.id: router.gateway.network for router in routers if router.gateway}
    external = readable(Network, await read_all(store, set(map(keys.network, gateways.values()))))
    uplinks = {network.id for network in external if is_host_uplink(network)}
    interfaces = readable(RouterInterface, _part(records, keys.ROUTERS, "if"))
    return {interface.network for interface in interfaces if gateways.get(interface.router) in uplinks}


def _part(records: Mapping[str, Item], prefix: str, part: str) -> dict[str, Item]:
    """Return the records with keys like PREFIX/ID/PART."""
    return {key: item for key, item in records.items() if key.removeprefix(prefix).split("/")[1:2] == [part]}
