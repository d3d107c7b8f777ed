"""The devices in a host's view, their routes, and the state of the namespace that follows. Pure."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

import msgspec

from plait.features import FeatureKey
from plait.features.devices.model import Device
from plait.features.devices.records import on_host
from plait.model.entities import Port, Subnet
from plait.model.networks.host_address import LINK_LOCAL_V4, resolver_of
from plait.model.routing.routers import RouterInterface
from plait.model.routing.topology import host_prefix, span
from plait.model.view.kinds import ViewExtension, ViewKind
from plait.model.view.lens import Lens
from plait.model.view.needs import Needs
from plait.model.view.packet_path import outward_prefixes
from plait.model.view.view import View
from plait.protocols.lease import default_router
from plait.store.view_loader import Source, ViewLoader

DEVICE_KEY = FeatureKey("device")


class ServesDevices(msgspec.Struct, frozen=True):
    """The mark of an agent's view. A controller can't serve devices, so it follows none."""


class DeviceRoute(NamedTuple):
    """A prefix and its next hop; None: it is on the link. Packets are refused unless it `is_reachable`."""

    prefix: str
    gateway: str | None = None
    is_reachable: bool = True


class DeviceLink(NamedTuple):
    """The veth of a port. It has no addresses and routes while its device is unknown or expired.

    `addresses` are the client's. A port in another network has `translations` from these to its own, and its
    routes are in the table of the device's `first` link.
    """

    name: str
    mac: str
    mtu_bytes: int | None
    addresses: tuple[str, ...] = ()
    routes: tuple[DeviceRoute, ...] = ()
    expires_at: int | None = None
    translations: tuple[tuple[str, str], ...] = ()
    first: str = ""


class Desired(NamedTuple):
    """`peers`: the addresses of each public key that may shake hands. `links`: those of the local ports.

    A device whose port is on another host is a peer without addresses, so it can send nothing.
    """

    peers: Mapping[str, tuple[str, ...]]
    links: tuple[DeviceLink, ...]


def desired(view: View, now: float) -> Desired:
    """Return the state of the namespace at a time, in seconds since 1970."""
    lens = Lens(view)
    peers: dict[str, tuple[str, ...]] = {}
    links = {port.id: _closed_link(lens, port) for port in view.all(Port) if port.is_of_device}
    for device in (each for each in view.all(Device) if not each.is_expired(now)):
        peers[device.public_key] = ()
        ports = [port for each in device.ports if each.port in links and (port := lens.port(each.port))]
        if not ports or (ports[0].id, ports[0].device) != (device.port, device.link):
            continue
        own = peers[device.public_key] = tuple(each for each in device.addresses if each in ports[0].ips)
        for port, routes in zip(ports, routes_by_port(lens, ports), strict=True):
            by_version = {span(ip).version: ip for ip in reversed(port.ips) if port.id != device.port}
            links[port.id] = links[port.id]._replace(
                addresses=own,
                routes=routes,
                expires_at=device.expires_at,
                translations=tuple((ip, to) for ip in own if (to := by_version.get(span(ip).version))),
                first=device.link,
            )
    return Desired(peers, tuple(links.values()))


def _closed_link(lens: Lens, port: Port) -> DeviceLink:
    network = lens.network(port.network)
    return DeviceLink(port.device or "", port.mac, None if network is None else lens.mtu_bytes(network))


def subnets_of(lens: Lens, port: Port) -> list[Subnet]:
    """Return the subnets in which a port has addresses, IPv4 first."""
    own = {each.subnet for each in port.addresses}
    return sorted(
        (each for each in lens.subnets(port.network) if each.id in own), key=lambda each: each.version
    )


def resolvers_of(lens: Lens, port: Port) -> list[str]:
    """Return the addresses at which a port's host answers its DNS queries, IPv4 first.

    The host's link-local IPv6 address is left out, because no tunnel reaches it.
    """
    if (network := lens.network(port.network)) is None:
        return []
    fallback = {4: LINK_LOCAL_V4, 6: None}
    found = (resolver_of(network, each) or fallback[each.version] for each in subnets_of(lens, port))
    return list(dict.fromkeys(filter(None, found)))


def routes_by_port(lens: Lens, ports: Sequence[Port]) -> list[tuple[DeviceRoute, ...]]:
    """Return the routes of each of a device's ports. A prefix goes to a port on its link, or to the first."""
    versions = {each.version for each in subnets_of(lens, ports[0])}
    routes = [(port, route) for port in ports for route in routes_of(lens, port)]
    best: dict[str, tuple[Port, DeviceRoute]] = {}
    for port, route in sorted(routes, key=lambda each: (not each[1].is_reachable, bool(each[1].gateway))):
        if span(route.prefix).version in versions:
            best.setdefault(route.prefix, (port, route))
    return [tuple(route for owner, route in best.values() if owner is port) for port in ports]


def routes_of(lens: Lens, port: Port) -> tuple[DeviceRoute, ...]:
    """Return the routes of one port: to its network, and to those behind its routers, but none outside."""
    versions = {each.version for each in subnets_of(lens, port)}
    routes: dict[str, DeviceRoute] = {}
    for route in _candidates(lens, port):
        if span(route.prefix).bits and span(route.prefix).version in versions:
            routes.setdefault(route.prefix, route)
    return tuple(routes.values())


def _candidates(lens: Lens, port: Port) -> Iterator[DeviceRoute]:
    """Yield routes; the first one for a prefix counts."""
    on_link = [each.prefix for each in lens.subnets(port.network)]
    yield from map(DeviceRoute, on_link)
    for address in resolvers_of(lens, port):
        if not any(span(each).covers(span(address)) for each in on_link):
            yield DeviceRoute(host_prefix(address))
    interfaces = lens.interfaces_on(port.network)
    routers = {each.address: each for each in interfaces}
    for subnet in subnets_of(lens, port):
        own = [each for each in subnet.routes if each.next_hop not in routers]
        yield from (DeviceRoute(each.destination, each.next_hop) for each in own)
        for hop in (default_router(subnet, interfaces), *(each.next_hop for each in subnet.routes)):
            if hop in routers:
                behind = _behind(lens, routers[hop])
                yield from (each for each in behind if span(each.prefix).version == subnet.version)


def _behind(lens: Lens, interface: RouterInterface) -> Iterator[DeviceRoute]:
    """Yield a router's routes. Those to the outside are unreachable, because a wider one may cover them."""
    for route in lens.routes(interface.router):
        networks = [lens.network(hop.interface.network) for hop in route.hops]
        if networks and all(each is not None and each.physical is None for each in networks):
            yield DeviceRoute(route.prefix, interface.address)
        else:
            yield DeviceRoute(route.prefix, is_reachable=False)
    if (router := lens.router(interface.router)) is not None and router.gateway is not None:
        outside = outward_prefixes(router, lens.subnets(router.gateway.network))
        yield from (DeviceRoute(each, is_reachable=False) for each in outside)


class DevicesSource(Source):
    """The devices that this host accepts, also those whose port is on another host."""

    kind = "devices of host"
    prefix_of = on_host.prefix
    has_flows = False
    is_of_host = True

    @staticmethod
    def wanted(loader: ViewLoader, needed: Needs) -> Iterable[str]:
        return () if loader.view.get(ServesDevices, "") is None else (loader.view.host,)


SOURCE = DevicesSource
EXTENSION = ViewExtension(
    {Device: ViewKind(DEVICE_KEY, "device"), ServesDevices: ViewKind(FeatureKey("serves devices"))}
)
