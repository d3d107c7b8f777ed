"""The subnets of a network as DHCP and router advertisements describe them."""

import msgspec

from plait.model.entities import FormerRole, Network, Subnet
from plait.model.networks.host_address import any_resolver, resolver_of
from plait.model.view.lens import Lens

_MAX_RESOLVERS = 3
"""glibc and musl use no more servers than these."""


def with_resolvers(lens: Lens, network: Network, *, for_guest: bool = False) -> tuple[Subnet, ...]:
    """Add the host's own resolver, if it answers, to each subnet that names no DNS servers.

    The gateway of a physical network is not ours, so only a cloud's guest gets one there, by IPv4.
    """
    subnets = lens.subnets(network.id)
    services = lens.host_services()
    if services is None or not services.has_names or (network.physical is not None and not for_guest):
        return subnets
    return tuple(
        msgspec.structs.replace(subnet, dns=resolvers)
        if not subnet.dns and (resolvers := _resolvers(lens, network, subnet))
        else subnet
        for subnet in subnets
    )


def as_offered(lens: Lens, network: Network, *, for_guest: bool = False) -> tuple[Subnet, ...]:
    """As `with_resolvers`, and with the resolver's zone as the domain of each subnet that has none.

    systemd-resolved sends no name of a single label to a server. Another IPAM, such as Neutron, owns its
    subnets' domains, and other servers don't know the zone.
    """
    services = lens.host_services()
    plain = {
        subnet.id
        for subnet in lens.subnets(network.id)
        if not (subnet.dns or subnet.domain or subnet.search or subnet.ipam)
    }
    return tuple(
        msgspec.structs.replace(subnet, domain=services.zone)
        if services is not None and subnet.dns and subnet.id in plain
        else subnet
        for subnet in with_resolvers(lens, network, for_guest=for_guest)
    )


def _resolvers(lens: Lens, network: Network, subnet: Subnet) -> tuple[str, ...]:
    """Return the host's own address, and those of former DNS servers, which work if these return.

    A former router refuses queries to the host's address at once. Without a router they would time out, so
    one former server comes first.
    """
    former = subnet.former_addresses(FormerRole.DNS)
    first = 1 if former and all(each.subnet != subnet.id for each in lens.interfaces_on(network.id)) else 0
    addresses = *former[:first], _resolver(network, subnet), *former[first:]
    return tuple(filter(None, addresses))[:_MAX_RESOLVERS]


def _resolver(network: Network, subnet: Subnet) -> str | None:
    if network.physical is not None:
        return any_resolver(version=4) if subnet.version == 4 else None
    elsewhere = any_resolver(version=subnet.version) if subnet.has_gateway_port else None
    return resolver_of(network, subnet) or elsewhere
