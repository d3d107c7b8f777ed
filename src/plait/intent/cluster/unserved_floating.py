"""The floating IPs that are in use, and that no host serves."""

from collections.abc import Iterable, Mapping, Sequence

from plait.intent.cluster.host_states import HostState
from plait.intent.lookup.active_ports import active_ports
from plait.intent.lookup.reading import ViewReader
from plait.model.entities import Network, Port
from plait.model.health import causes, fault_kinds
from plait.model.health.faults import Fault
from plait.model.routing.external import FloatingAddress
from plait.model.routing.routers import Router
from plait.model.routing.topology import Topology
from plait.model.routing.uplinks import has_uplink, relays_of, routers_of
from plait.model.view.router_peers import gateway_hosts
from plait.store import keys
from plait.store.api import Store
from plait.store.reads import read_all, readable
from plait.store.view_loader import RouterSource


async def unserved_floating(
    store: Store, addresses: Sequence[FloatingAddress], hosts: Iterable[HostState]
) -> dict[FloatingAddress, Fault]:
    """Return those of the floating IPs that no host serves, each with the reason. Raises StoreError.

    An address whose port has no host is not in use. A host that forwards without its agent reports no
    uplinks, and counts as serving.
    """
    up = {state.host.name: state for state in hosts if not state.is_down}
    records = await read_all(store, {keys.network(floating.network) for floating in addresses})
    externals = {network.id: network for network in readable(Network, records)}
    port_keys = {keys.port(one.port_network, one.port) for one in addresses if one.port_network and one.port}
    ports = {port.id: port for port in readable(Port, await read_all(store, port_keys)) if port.host}
    active = await active_ports(store, addresses, ports)
    faults: dict[FloatingAddress, Fault] = {}
    by_gateway: dict[FloatingAddress, Port | None] = {}
    for floating in (floating for floating in addresses if floating.network in externals):
        port = active.get(floating.id) or ports.get(floating.port or "")
        if port is not None and port.host not in up:
            fault = fault_kinds.FLOATING_HOST_DOWN(address=floating.address, host=port.host)
            faults[floating] = fault.caused_by(causes.on_hosts(port.host))
        elif floating.router or (port and not _reaches(up[port.host or ""], externals[floating.network])):
            by_gateway[floating] = port
    topology = await _read_routers(store, by_gateway)
    for floating, port in by_gateway.items():
        external, own = externals[floating.network], None if port is None else up[port.host or ""]
        routers = list(routers_of(topology, floating))
        if not any(_serves(router, own, external, up) for router in routers):
            down = (host for router in routers for host in gateway_hosts(router) if host not in up)
            fault = fault_kinds.FLOATING_UNSERVED(address=floating.address, physical=external.physical)
            faults[floating] = fault.caused_by(causes.on_hosts(*down))
    return faults


async def _read_routers(store: Store, ports: Mapping[FloatingAddress, Port | None]) -> Topology:
    """Read the routers of floating IPs and of their ports, also disabled ones, which their owner chose."""
    reader = ViewReader(store)
    await reader.surroundings({port.network: port for port in ports.values() if port}.values())
    await reader.objects(RouterSource, {floating.router for floating in ports if floating.router})
    return Topology(reader.stored.routers, reader.stored.interfaces, reader.stored.peerings)


def _reaches(host: HostState, external: Network) -> bool:
    return host.live is None or has_uplink(host.live, external)


def _serves(router: Router, own: HostState | None, external: Network, up: Mapping[str, HostState]) -> bool:
    """Return whether a gateway host serves an address of the host `own`; None: of the router itself."""
    gateways = [up[name] for name in gateway_hosts(router) if name in up]
    live = [gateway.live for gateway in gateways if gateway.live is not None]
    if own is None or own.live is None or len(live) < len(gateways):
        return any(_reaches(gateway, external) for gateway in gateways)
    return bool(relays_of(own.live, live, external))
