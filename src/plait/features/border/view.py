"""The border in a host's view, and the decisions that its flows and its routes have in common. Pure."""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from plait.apps.balance import active_backends
from plait.features import FeatureKey
from plait.features.border.model import BgpNeighbour, Border, ForeignNeighbour
from plait.features.border.records import NEIGHBOURS
from plait.model.entities import Network, Port, Subnet
from plait.model.networks.addresses import mac_of
from plait.model.routing.border import Foreign, ForeignMac, ForeignPrefix, ForeignVtep
from plait.model.routing.route_targets import has_private_target
from plait.model.routing.routers import Router, RouterInterface
from plait.model.routing.topology import span
from plait.model.services import Backend, Service
from plait.model.view.kinds import ViewExtension, ViewKind
from plait.model.view.lens import Lens
from plait.model.view.needs import Needs
from plait.model.view.records import Key, ResolvedEndpoint
from plait.model.view.view import View
from plait.store.view_loader import Source, ViewLoader

BORDER, NEIGHBOUR = FeatureKey("border"), FeatureKey("bgp neighbor")
VTEP, VTEPS = FeatureKey("foreign vtep"), FeatureKey("foreign vteps")
MAC, PREFIX = FeatureKey("foreign mac"), FeatureKey("foreign prefix")
MACS, PREFIXES = FeatureKey("foreign macs"), FeatureKey("foreign prefixes")
HOLDERS = FeatureKey("foreign holders")
"""The machines that BGP announces with an address, by "network/address"."""


def shared_network(lens: Lens, id: str) -> tuple[Border, Network] | None:
    """Return the border and a network, if the network's packets may cross it on this host."""
    network = _enabled_overlay(lens, id)
    if network is None or not (network.is_shared or network.derives_target):
        return None
    border = lens.get(Border, "")
    if border is None or not (network.is_shared or border.is_of_plane):
        return None
    return (border, network) if lens.takes_part(id) or stretching_routers(lens, id) else None


def _enabled_overlay(lens: Lens, id: str) -> Network | None:
    """Return a network unless it is physical or disabled: these have no foreign machines."""
    network = lens.network(id)
    return network if network is not None and network.enabled and network.physical is None else None


def shared_router(lens: Lens, id: str) -> tuple[Border, Router] | None:
    """Return the same for a router."""
    router = lens.router(id)
    if router is None or not router.speaks_bgp:
        return None
    border = lens.get(Border, "")
    return None if border is None or border.is_of_plane else (border, router)


def stretching_routers(lens: Lens, id: str) -> list[Router]:
    """Return the shared routers that route for a shared network's foreign machines on this host."""
    network = _enabled_overlay(lens, id)
    if network is None or not network.is_shared:
        return []
    routers = sorted({interface.router for interface in lens.interfaces_on(id)})
    shared = filter(None, (shared_router(lens, router) for router in routers))
    return [router for _, router in shared if any(map(lens.takes_part, _own_networks(lens, router.id)))]


def stretched_networks(lens: Lens, router: Router) -> list[Network]:
    """Return the networks for which a router is one of these."""
    ids = (id for id in _own_networks(lens, router.id) if router in stretching_routers(lens, id))
    return [*filter(None, map(lens.network, ids))]


def _own_networks(lens: Lens, router: str) -> list[str]:
    return sorted({interface.network for interface in lens.answers_for(router) if interface.router == router})


def entrances(lens: Lens, network: Network) -> list[int]:
    """Return the VNIs in which foreign packets may have a source in a shared network's subnets."""
    vnis = {network.vni}
    for router in stretching_routers(lens, network.id):
        vnis |= {router.vni, *(other.vni for other in stretched_networks(lens, router))}
    return sorted(vnis)


def fabric_is_gateway(lens: Lens, interface: RouterInterface) -> bool:
    """Whether BGP announces an interface's address, or a leaf of its network routes, too."""
    leaves = routing_leaves(lens, interface)
    return bool(leaves or foreign_holders(lens, interface.network, interface.address))


def routing_leaves(lens: Lens, interface: RouterInterface) -> set[str]:
    """Return the VTEPs that take part in an interface's network and in its router.

    Another cluster is no leaf: each of the two would leave the gateway to the other.
    """
    bridging, routing = (
        {foreign.vtep for foreign in foreign_vteps(lens, id) if not has_private_target(foreign.targets)}
        for id in (interface.network, interface.router)
    )
    return bridging & routing


def probe_mac(host: str, network: str) -> str:
    """Return the MAC from which a host resolves foreign addresses, so that the replies return to it."""
    return mac_of(f"{host}/{network}")


def network_with_vni(view: View, vni: int) -> Network | None:
    """Return the shared network of a packet or a route."""
    return next((network for network in view.all(Network) if network.vni == vni and network.is_shared), None)


def foreign_vteps(lens: Lens, segment: str) -> list[ForeignVtep]:
    """Return the foreign VTEPs of a network or router, sorted."""
    return list(lens.sorted_members(ForeignVtep, Key(VTEPS, segment)))


def foreign_holders(lens: Lens, network: str, address: str) -> list[ForeignMac]:
    """Return the machines that BGP announces with an address, sorted."""
    return list(lens.sorted_members(ForeignMac, Key(HOLDERS, f"{network}/{address}")))


def subnets_around(lens: Lens, router: str) -> list[Subnet]:
    """Return the subnets of all networks that exchange packets with those of a router."""
    networks: set[str] = set()
    for interface in lens.answers_for(router):
        networks.update(lens.joined(interface.network))
    return [subnet for network in sorted(networks) for subnet in lens.subnets(network)]


def overlapped_subnet(lens: Lens, foreign: ForeignPrefix) -> Subnet | None:
    """Return the cluster's own subnet whose packets a foreign prefix would take."""
    for subnet in subnets_around(lens, foreign.segment):
        if span(subnet.prefix).covers(span(foreign.prefix)):
            return subnet
    return None


def border_backends(lens: Lens, service: Service) -> dict[str, list[Backend]]:
    """Return the backends that can serve foreign clients, by host. The first host announces the service.

    Hosts without a session come last.
    """
    by_host: dict[str, list[Backend]] = {}
    yielding: set[str] = set()
    taking = active_backends(lens, service, lens.backends(service.id))
    for backend in sorted(taking, key=lambda backend: backend.slots):
        endpoint = lens.endpoint(backend.port) if backend.port else None
        if endpoint is None or endpoint.network != service.network:
            continue
        host = lens.host(endpoint.host or lens.here_is())
        if host is not None and host.border:
            by_host.setdefault(host.name, []).append(backend)
            if host.yields_services:
                yielding.add(host.name)
    return {name: by_host[name] for name in sorted(by_host, key=yielding.__contains__)}


class OwnAddress(NamedTuple):
    """An address that foreign machines reach at this host; `ip` "" stands for the MAC alone.

    `sequence` rises when a port moves, so that its route outranks that of a host whose agent is down.
    """

    owner: str
    mac: str
    ip: str
    sequence: int = 0


def own_addresses(view: View, network: str) -> Iterator[OwnAddress]:
    """Yield those of a network's endpoints and shared routers on this host, and of its announced services."""
    for router in stretching_routers(Lens(view), network):
        interfaces = (at for at in view.topology.interfaces_on(network) if at.router == router.id)
        for mac in (probe_mac(view.host, network), *(interface.mac for interface in interfaces)):
            yield OwnAddress(f"router {router.name!r}", mac, "")
    for endpoint in view.members("plugged in", network).values():
        assert isinstance(endpoint, ResolvedEndpoint)
        if (port := view.get(Port, endpoint.id)) is not None:
            for ip in ("", *endpoint.ips):
                yield OwnAddress(f"port {port.shown_name!r}", endpoint.mac_of(ip), ip, port.sequence)
    for service in view.members("services", network).values():
        assert isinstance(service, Service)
        if next(iter(border_backends(Lens(view), service)), None) == view.host:
            for ip in ("", *service.ips):
                yield OwnAddress(f"service {service.name!r}", service.mac, ip)


def foreign_records(view: View) -> list[Foreign]:
    """Return all that the host has learned by BGP."""
    return [*view.all(ForeignVtep), *view.all(ForeignMac), *view.all(ForeignPrefix)]


def unlearned_vnis(view: View) -> tuple[int, ...]:
    """Return the VNIs of the shared networks in which the host's neighbours announce no VTEP.

    None count if all hosts have the same neighbours, or a fabric's outage would change each host's record.
    """
    if view.get(Border, "") is None or not any(neighbour.hosts for neighbour in view.all(BgpNeighbour)):
        return ()
    shared = (network for network in view.all(Network) if network.is_shared)
    return tuple(sorted(network.vni for network in shared if not view.members(VTEPS, network.id)))


def _sets_of_mac(machine: ForeignMac) -> Iterator[Key]:
    if not machine.is_withdrawn:
        yield Key(MACS, machine.segment)
    yield from (Key(HOLDERS, f"{machine.segment}/{address}") for address in machine.ips)


def _prefix(_: str) -> str:
    return NEIGHBOURS


class NeighboursSource(Source):
    """The cluster's BGP neighbours."""

    kind = "BGP neighbors"
    prefix_of = _prefix
    has_flows = False
    is_of_host = True

    @staticmethod
    def wanted(loader: ViewLoader, needed: Needs) -> Iterable[str]:
        return ("",)


SOURCE = NeighboursSource
EXTENSION = ViewExtension(
    {
        BgpNeighbour: ViewKind(NEIGHBOUR, "bgp-neighbor"),
        Border: ViewKind(BORDER, "border"),
        ForeignNeighbour: ViewKind(FeatureKey("foreign neighbor"), "foreign-neighbor", owns_flows=True),
        ForeignVtep: ViewKind(VTEP, "foreign-vtep", lambda vtep: (Key(VTEPS, vtep.segment),)),
        ForeignMac: ViewKind(MAC, "foreign-mac", _sets_of_mac, owns_flows=True),
        ForeignPrefix: ViewKind(
            PREFIX, "foreign-prefix", lambda prefix: (Key(PREFIXES, prefix.segment),), owns_flows=True
        ),
    }
)
