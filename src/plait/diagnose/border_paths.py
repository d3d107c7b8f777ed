"""The paths across the border, by the conditions of its flows (`features/border`). Pure.

Rule 1: only a host with a border exchanges packets with foreign machines.
Rule 2: a disabled network has no foreign machines, and a disabled router routes for none.
Rule 3: only a shared router routes for foreign machines, and only between its own networks.
Rule 4: a foreign source lies in no subnet of the cluster, except in a shared network of that router.

The reach plane `evpn` treats foreign machines as members, so only rule 2 holds for it.
"""

from collections.abc import Container, Iterable

from plait.intent.lookup.stored_view import Stored
from plait.model.entities import Network, Port
from plait.model.routing.routers import Router
from plait.model.routing.topology import Topology, span
from plait.model.view.packet_path import PacketPath, disabled_network, disabled_router, longest_route
from plait.reach.api import FOREIGN_PORT


def is_foreign(port: Port) -> bool:
    """Whether a port only stands for a foreign machine."""
    return port.id.startswith(FOREIGN_PORT)


def uses_border(stored: Stored) -> bool:
    """Whether any host has a border. With the reach plane `evpn`, none has."""
    return any(host.border for host in stored.hosts.values())


def host_refusal(stored: Stored, port: Port) -> str:
    """Return why a port's host has no border (rule 1); "" if it has one, or if that is unknown."""
    host, where = stored.hosts.get(port.host or ""), f"host {port.host!r} of {port.shown_name!r}"
    if port.host in stored.confinements:
        return f"{where} is confined, so it has no border"
    if host is None or host.border or not uses_border(stored):
        return ""
    return f"{where} has no border: 'plait bgp list' shows the hosts of each BGP neighbor"


def exit_refusal(stored: Stored, sender: Port, path: PacketPath, network: Network) -> str:
    """Return why a packet on `path` reaches no foreign machine in `network`; "" if it may."""
    if not network.enabled:
        return disabled_network(network)
    if (reason := host_refusal(stored, sender)) or path.router is None or not uses_border(stored):
        return reason
    router = path.router
    if not router.speaks_bgp:
        return f"router {router.name!r} is not shared, so it does not route to foreign machines"
    if not any((at.router, at.network) == (router.id, network.id) for at in stored.interfaces):
        return f"router {router.name!r} routes to foreign machines only in its own networks"
    if path.route is not None and any(hop.address for hop in path.route.hops):
        return "a foreign machine can't be a next hop"
    return ""


def bridged_entry(
    stored: Stored, topology: Topology, network: Network, source: str, target: str
) -> PacketPath:
    """Return the path of a packet from a foreign machine in a shared network."""
    if not network.enabled:
        return PacketPath(reason=disabled_network(network))
    routers = [router for router in stored.routers.values() if router.speaks_bgp]
    here = [at for at in stored.interfaces if at.network == network.id]
    stretching = [router for router in routers if any(at.router == router.id for at in here)]
    closed = topology.joined(network.id) - {network.id} - _stretched(stored, topology, stretching)
    if reason := _forgery(stored, closed, source):
        return PacketPath(reason=reason)
    if stored.subnet_with(network.id, target) is not None:
        return PacketPath(hops=((network.id, target),))
    gateways = {at.router for at in here if span(at.prefix).covers(span(source))}
    paths = [_routed(topology, router, target) for router in stretching if router.id in gateways]
    reason = f"{source} is in the shared network {network.name!r}, where no shared router is its gateway"
    # The machine chooses its gateway, so the best path counts.
    return min(
        paths,
        key=lambda path: (not path.hops, all(address != target for _, address in path.hops)),
        default=PacketPath(reason=f"{reason}; only the fabric could route it"),
    )


def routed_entry(stored: Stored, topology: Topology, router: Router, source: str, target: str) -> PacketPath:
    """Return the path of a packet that a foreign router sends in a shared router's VNI."""
    around = {id for at in topology.answers_for(router.id) for id in topology.joined(at.network)}
    reason = _forgery(stored, around - _stretched(stored, topology, [router]), source)
    return PacketPath(reason=reason) if reason else _routed(topology, router, target)


def _routed(topology: Topology, router: Router, target: str) -> PacketPath:
    if not router.enabled:
        return PacketPath(reason=disabled_router(router))
    route = longest_route(topology.routes(router.id), target)
    if route is None:
        return PacketPath(reason=f"the shared router {router.name!r} has no route to {target}")
    if not route.hops or any(hop.interface.router != router.id for hop in route.hops):
        return PacketPath(reason=f"router {router.name!r} routes foreign packets only to its own networks")
    hops = tuple((hop.interface.network, hop.address or target) for hop in route.hops)
    return PacketPath(router=router, route=route, hops=hops)


def _stretched(stored: Stored, topology: Topology, routers: Iterable[Router]) -> set[str]:
    """Return the networks in which shared routers route for foreign machines."""
    networks = (
        stored.networks.get(at.network) for router in routers for at in topology.interfaces(router.id)
    )
    return {
        network.id
        for network in networks
        if network is not None and network.is_shared and network.enabled and network.physical is None
    }


def _forgery(stored: Stored, networks: Container[str], source: str) -> str:
    """Return why a source is dropped because it lies in one of these networks (rule 4); else ""."""
    for subnet in stored.subnets.values():
        if subnet.network in networks and span(subnet.prefix).covers(span(source)):
            network = stored.networks[subnet.network]
            if not network.enabled:
                return disabled_network(network)
            return f"{source} lies in network {network.name!r}, from which no foreign packet is accepted here"
    return ""
