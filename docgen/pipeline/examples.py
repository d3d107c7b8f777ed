"""The example of the pipeline's manual: two hosts, and the flows that three packets match there."""

from collections.abc import Iterator
from typing import Any

from msgspec.structs import replace

from plait.diagnose.path import TRACKED, Path, SimulatedHost, trace_from_outside, trace_path
from plait.flows.address_numbers import mac_number
from plait.flows.packet import tcp
from plait.model.entities import Endpoint, FixedAddress, LiveHost, Network, Port, Subnet, Transport
from plait.model.routing.external import HostSnatAddresses, Publication, RouterGateway
from plait.model.routing.routers import Router, RouterInterface
from plait.model.security.policy import Direction, Group, Protocol, Rule
from plait.model.services import Backend, Service, ServicePort
from plait.model.view.numbering import renumber
from plait.model.view.records import Attachment, Change, Neighbour, Tunnels, Uplinks
from plait.model.view.view import View

_VTEPS = {"h1": "192.0.2.1", "h2": "192.0.2.2"}
_NETWORKS = (
    Network(id="front", name="front", vni=0x10, mtu_bytes=1450),
    Network(id="back", name="back", vni=0x20, mtu_bytes=1450),
    Network(id="wan", name="wan", vni=0x90, physical="wan"),
)
_SUBNETS = (
    Subnet(id="front", name="front", network="front", prefix="10.1.0.0/24", gateway="10.1.0.1"),
    Subnet(id="back", name="back", network="back", prefix="10.2.0.0/24", gateway="10.2.0.1"),
    Subnet(id="wan", name="wan", network="wan", prefix="198.51.100.0/24", gateway="198.51.100.1"),
)
_ROUTER = Router(id="router", name="router", vni=0x50, gateway=RouterGateway(network="wan"))
_ROUTER_MAC, _NEXT_HOP_MAC = "02:00:00:00:00:01", "02:00:00:00:09:01"
_OUTSIDE = "203.0.113.9"
_SNAT = HostSnatAddresses(
    host="h1", network="wan", mac="02:00:00:00:09:0b", addresses=(FixedAddress("wan", "198.51.100.11"),)
)
_WEB = Endpoint(
    port="web", network="front", host="h1", mac="02:00:00:00:01:0a", ips=("10.1.0.10",), groups=("web",)
)
_DB = Endpoint(
    port="db", network="back", host="h2", mac="02:00:00:00:02:14", ips=("10.2.0.20",), groups=("db",)
)
_SERVICE = Service(
    id="sql",
    name="sql",
    network="back",
    mac="02:00:00:00:02:c8",
    addresses=(FixedAddress("back", "10.2.0.200"),),
    ports=(ServicePort(Protocol.TCP, 5432, 5432),),
)
_PUBLISHED = Publication(
    id="http",
    name="http",
    network="wan",
    protocol=Protocol.TCP,
    number=8080,
    target_port=80,
    port=_WEB.port,
    port_network=_WEB.network,
    inside=_WEB.ips,
)
_HTTP = Rule(
    id="http", name="http", group="web", direction=Direction.INGRESS, protocol=Protocol.TCP, ports=(80, 80)
)
_SQL = replace(_HTTP, id="sql", name="sql", group="db", ports=(5432, 5432), remote_group="web")


class Example:
    """The simulated hosts, and the first packets of three TCP connections."""

    def __init__(self) -> None:
        self.hosts = {name: SimulatedHost(_view(name)) for name in _VTEPS}

    def to_service(self) -> Path:
        return self._from_web(_SERVICE.addresses[0].address, 5432)

    def to_outside(self) -> Path:
        return self._from_web(_OUTSIDE, 443)

    def to_published_port(self) -> Path:
        macs = mac_number(_NEXT_HOP_MAC), mac_number(_SNAT.mac)
        packet = tcp(*macs, _OUTSIDE, _SNAT.addresses[0].address, _PUBLISHED.number)
        return trace_from_outside(self.hosts.__getitem__, "h1", "wan", packet)

    def _from_web(self, address: str, port: int) -> Path:
        packet = tcp(mac_number(_WEB.mac), mac_number(_ROUTER_MAC), _WEB.ips[0], address, port)
        return trace_path(self.hosts.__getitem__, _WEB.host, _WEB.port, packet, TRACKED)


def _view(host: str) -> View:
    view = View(host)
    view.apply(renumber(view, view.apply([*_cluster_records(), *_host_records(host)])))
    return view


def _cluster_records() -> Iterator[Change]:
    interfaces = (
        RouterInterface(
            router=_ROUTER.id,
            network=subnet.network,
            subnet=subnet.id,
            prefix=subnet.prefix,
            address=subnet.gateway or "",
            mac=_ROUTER_MAC,
        )
        for subnet in _SUBNETS[:2]
    )
    groups = Group(id="web", name="web"), Group(id="db", name="db")
    backend = Backend(service=_SERVICE.id, port=_DB.port, network=_DB.network, ips=_DB.ips, slots=(0,))
    records: tuple[Any, ...] = (
        *(*_NETWORKS, *_SUBNETS, _ROUTER, *interfaces),
        *(*groups, _HTTP, _SQL, _SERVICE, backend, _PUBLISHED),
    )
    for record in records:
        yield Change(type(record), record.id, record)
    for name, vtep in _VTEPS.items():
        yield Change(LiveHost, name, LiveHost(name=name, vtep=vtep))


def _host_records(host: str) -> Iterator[Change]:
    yield Change(Tunnels, "", Tunnels(((Transport.VXLAN, 101),)))
    if host == _SNAT.host:
        next_hop = Neighbour("wan", "198.51.100.1", _NEXT_HOP_MAC)
        yield Change(Uplinks, "", Uplinks((("wan", 64001),)))
        yield Change(HostSnatAddresses, _SNAT.id, _SNAT)
        yield Change(Neighbour, next_hop.id, next_hop)
    for endpoint in (_WEB, _DB):
        if endpoint.host != host:
            yield Change(Endpoint, endpoint.port, endpoint)
            continue
        port = Port(
            id=endpoint.port,
            name=endpoint.port,
            network=endpoint.network,
            host=host,
            mac=endpoint.mac,
            addresses=(FixedAddress(endpoint.network, endpoint.ips[0]),),
            groups=endpoint.groups,
        )
        yield Change(Port, port.id, port)
        yield Change(Attachment, port.id, Attachment(port.id, 1))
