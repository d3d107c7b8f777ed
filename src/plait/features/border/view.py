"""The border in a host's view, and the decisions that its flows and its routes have in common. Pure."""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from plait.apps.balance import taking_of
from plait.features import FeatureKey
from plait.features.border.model import BgpNeighbour, Border
from plait.features.border.records import NEIGHBOURS
from plait.model.border import Foreign, ForeignMac, ForeignPrefix, ForeignVtep
from plait.model.entities import Network, Port, Subnet
from plait.model.routers import Router
from plait.model.services import Backend, Service
from plait.model.topology import span
from plait.model.view.kinds import ViewExtension, ViewKind
from plait.model.view.lens import Lens
from plait.model.view.needs import Needs
from plait.model.view.records import Change, Key, ResolvedEndpoint
from plait.model.view.view import View
from plait.store.view_loader import Source, ViewLoader

BORDER, NEIGHBOUR = FeatureKey("border"), FeatureKey("bgp neighbor")
VTEP, VTEPS = FeatureKey("foreign vtep"), FeatureKey("foreign vteps")
MAC, PREFIX = FeatureKey("foreign mac"), FeatureKey("foreign prefix")


def shared_network(lens: Lens, id: str) -> tuple[Border, Network] | None:
    """Return the border and a network, if the network's packets may cross it on this host."""
    network = lens.network(id)
    if network is None or network.physical is not None or not (network.is_shared or network.derives_target):
        return None
    border = lens.get(Border, "")
    if border is None or not (network.is_shared or border.is_of_plane) or not lens.takes_part(id):
        return None
    return border, network


def shared_router(lens: Lens, id: str) -> tuple[Border, Router] | None:
    """Return the same for a router."""
    router = lens.router(id)
    if router is None or not router.speaks_bgp:
        return None
    border = lens.get(Border, "")
    return None if border is None or border.is_of_plane else (border, router)


def foreign_vteps(lens: Lens, segment: str) -> list[ForeignVtep]:
    """Return the foreign VTEPs of a network or router, sorted."""
    members = sorted(lens.members(VTEPS, segment).items())
    return [vtep for _, vtep in members if isinstance(vtep, ForeignVtep)]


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
    """Return the backends that can serve foreign clients, by host. The first host announces the service."""
    by_host: dict[str, list[Backend]] = {}
    taking = taking_of(lens, service, lens.backends(service.id))
    for backend in sorted(taking, key=lambda backend: backend.slots):
        endpoint = lens.endpoint(backend.port) if backend.port else None
        if endpoint is None or endpoint.network != service.network:
            continue
        host = lens.host(endpoint.host or lens.here_is())
        if host is not None and host.border:
            by_host.setdefault(host.name, []).append(backend)
    return by_host


class OwnAddress(NamedTuple):
    """An address that foreign machines reach at this host; `ip` "" stands for the MAC alone.

    `sequence` rises when a port moves, so that its route outranks that of a host whose agent is down.
    """

    owner: str
    mac: str
    ip: str
    sequence: int = 0


def own_addresses(view: View, network: str) -> Iterator[OwnAddress]:
    """Yield those of a network's endpoints on this host, and of the services that this host announces."""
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


def replacing(view: View, records: Iterable[Foreign]) -> list[Change]:
    """Return the changes that make these the view's foreign records."""
    wanted: dict[tuple[type[Foreign], str], Foreign | None] = {}
    wanted |= {(type(record), record.id): None for record in foreign_records(view)}
    wanted |= {(type(record), record.id): record for record in records}
    return [Change(kind, id, record) for (kind, id), record in wanted.items() if view.get(kind, id) != record]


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
        ForeignVtep: ViewKind(VTEP, "foreign-vtep", lambda vtep: (Key(VTEPS, vtep.segment),)),
        ForeignMac: ViewKind(MAC, "foreign-mac", owns_flows=True),
        ForeignPrefix: ViewKind(PREFIX, "foreign-prefix", owns_flows=True),
    }
)
