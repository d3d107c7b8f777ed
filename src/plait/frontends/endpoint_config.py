"""Configuration of an endpoint's interface: the same as DHCP and router advertisements would give it."""

from collections.abc import Iterable

import msgspec

from plait.intent import IntentError
from plait.model import checks
from plait.model.entities import LiveHost, Network, Port, Subnet
from plait.model.networks.host_address import RESOLVERS, any_resolver, resolver_of
from plait.model.networks.ipv6_mtu import too_small_for_ipv6
from plait.model.view.lens import Lens
from plait.model.view.view import View
from plait.net.devices.links import End, Route
from plait.protocols.lease import router_of
from plait.protocols.subnets import with_resolvers

_EVERYWHERE = {4: "0.0.0.0/0", 6: "::/0"}


class Dns(msgspec.Struct, frozen=True):
    """Name servers, and the domains to append to short names."""

    servers: tuple[str, ...] = ()
    domain: str | None = None
    search: tuple[str, ...] = ()


class InterfaceConfig(msgspec.Struct, frozen=True):
    """An interface's settings. `gateways`: the next hops of default routes, at most one of each IP version.

    `inside`: routes to every prefix behind the network's routers, for an interface without default routes.
    """

    end: End
    gateways: tuple[str, ...]
    dns: Dns
    inside: tuple[Route, ...] = ()


def refuse_small_mtu(view: View, network: Network) -> None:
    """Raises IntentError if a network can't carry IPv6."""
    if (problem := too_small_for_ipv6(network, view.all(LiveHost))) is not None:
        raise IntentError(*problem)


def resolvers_in(lens: Lens, ids: Iterable[str]) -> set[str]:
    """Return the addresses at which these networks reach Plait's resolver."""
    networks = filter(None, map(lens.network, ids))
    of_subnets = (resolver_of(network, subnet) for network in networks for subnet in lens.subnets(network.id))
    return {*RESOLVERS, *filter(None, of_subnets)}


def interface_config(lens: Lens, port: Port) -> InterfaceConfig | None:
    """Return the configuration for a port of this host; None while the view lacks a part of its network."""
    network = lens.network(port.network)
    if network is None:
        return None
    subnets = {subnet.id: subnet for subnet in with_resolvers(lens, network)}
    if any(fixed.subnet not in subnets for fixed in port.addresses):
        return None
    own_subnets = [subnets[id] for id in dict.fromkeys(fixed.subnet for fixed in port.addresses)]
    interfaces = tuple(lens.interfaces_on(network.id))
    routes: dict[str, str] = {}
    for subnet in own_subnets:
        for route in subnet.routes:
            routes.setdefault(route.destination, route.next_hop)
        if (router := router_of(port, subnet, interfaces)) is not None:
            routes.setdefault(_EVERYWHERE[subnet.version], router)
    return InterfaceConfig(
        end=End(
            mac=port.mac,
            addresses=tuple(
                f"{fixed.address}/{checks.prefix(subnets[fixed.subnet].prefix).prefixlen}"
                for fixed in port.addresses
            ),
            routes=tuple(Route(destination, gateway) for destination, gateway in routes.items()),
            mtu_bytes=lens.mtu_bytes(network),
        ),
        gateways=tuple(routes[prefix] for prefix in _EVERYWHERE.values() if prefix in routes),
        dns=Dns(
            servers=tuple(dict.fromkeys(server for subnet in own_subnets for server in subnet.dns))
            or _physical_network_resolvers(lens, network, own_subnets),
            domain=next((subnet.domain for subnet in own_subnets if subnet.domain is not None), None),
            search=tuple(dict.fromkeys(domain for subnet in own_subnets for domain in subnet.search)),
        ),
        inside=tuple(
            Route(route.prefix, interface.address)
            for interface in interfaces
            if interface.address in routes.values()
            for route in lens.routes(interface.router)
            if route.bits and route.prefix != interface.prefix
            if (":" in route.prefix) == (interface.version == 6)
        ),
    )


def _physical_network_resolvers(lens: Lens, network: Network, subnets: list[Subnet]) -> tuple[str, ...]:
    """Return the host's resolver for a container on a physical network, whose gateway is not Plait's."""
    services = lens.host_services()
    if network.physical is None or services is None or not services.has_names:
        return ()
    resolvers = (
        subnet.resolver or (subnet.gateway and any_resolver(version=subnet.version)) for subnet in subnets
    )
    return tuple(dict.fromkeys(filter(None, resolvers)))
