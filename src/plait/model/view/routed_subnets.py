"""The subnets that a host routes, as it routes those of Docker's bridges. Pure.

Rule 1: a host routes a subnet only while it has a port there, and only if the network asks for it.
Rule 2: a route never takes an address that the host reaches otherwise. Such a subnet stays behind the
switch's SNAT.
Rule 3: a routed subnet stays routed when another tenant or a wider route comes, because the host's firewall
would lose sight of it.
Rule 4: that claim lasts while the subnet has no port, as long as Docker or podman has its network. Otherwise
the order in which containers start, as at a boot, would decide anew.
"""

from collections.abc import Callable, Collection, Iterable, Iterator
from ipaddress import ip_network

from plait.model.entities import LiveHost, Network, Port
from plait.model.networks.host_address import resolver_of
from plait.model.routing.host_uplink import ROUTES, SUBNETS, is_host_uplink
from plait.model.routing.topology import span
from plait.model.view.lens import Lens
from plait.model.view.records import RouteClaim, RoutedSubnet
from plait.model.view.view import View

_DEFAULT_BITS = 7
"""A shorter prefix is a part of a default route, such as a VPN's 0.0.0.0/1."""


def on_uplink(view: View) -> Iterator[RoutedSubnet]:
    """Yield the subnets whose ports on this host have egress by the host uplink, or are internal."""
    lens = Lens(view)
    for uplink in filter(is_host_uplink, view.all(Network)):
        routers = {each.id for each in lens.gateways_to(uplink.id)}
        for id in sorted(view.sets("ports of network")):
            network, ports = lens.network(id), view.members("ports of network", id).values()
            if network is None or all(isinstance(port, Port) and port.is_auxiliary for port in ports):
                continue
            for each in lens.interfaces_on(id):
                if each.router in routers:
                    yield RoutedSubnet(each.subnet, id, each.prefix, each.address, uplink.id, each.mac)
            for subnet in lens.subnets(id) if network.is_internal else ():
                if (gateway := resolver_of(network, subnet)) is not None:
                    yield RoutedSubnet(subnet.id, id, subnet.prefix, gateway, uplink.id, None)


def candidates(view: View) -> tuple[RoutedSubnet, ...]:
    """Return the subnets that this host should route (rule 1)."""
    networks = ((each, view.get(Network, each.network)) for each in on_uplink(view))
    return tuple(each for each, network in networks if network is not None and network.is_host_routed)


def claim_of(subnet: RoutedSubnet) -> RouteClaim:
    """Return the claim that a subnet gets by being routed."""
    return RouteClaim(subnet.id, subnet.network, subnet.prefix)


def lasting_claims(
    view: View, wanted: Iterable[RoutedSubnet], is_kept: Callable[[RouteClaim], bool]
) -> set[RouteClaim]:
    """Return the claims that still hold (rule 4). `is_kept` judges those whose subnet is not wanted."""
    claims = {*view.all(RouteClaim), *map(claim_of, view.all(RoutedSubnet))}
    present = {subnet.id: claim_of(subnet) for subnet in wanted}
    return {
        claim for claim in claims if (present[claim.id] == claim if claim.id in present else is_kept(claim))
    }


def choose(
    wanted: Iterable[RoutedSubnet], reached: Iterable[str], claims: Collection[RouteClaim]
) -> list[RoutedSubnet]:
    """Return the subnets to route. `reached`: the prefixes and addresses that the host needs otherwise."""
    others = [each for each in map(span, (*reached, *SUBNETS.values())) if each.bits >= _DEFAULT_BITS]
    chosen: list[RoutedSubnet] = []
    claimed = [span(claim.prefix) for claim in claims]
    for subnet in sorted(wanted, key=lambda subnet: subnet.id):
        own = span(subnet.prefix)
        if claim_of(subnet) in claims:
            is_taken = any(map(own.covers, others))
        else:
            is_taken = any(map(own.overlaps, (*others, *claimed)))
        is_taken = is_taken or any(own.overlaps(span(other.prefix)) for other in chosen)
        if not is_taken and _is_private(subnet.prefix) and own.covers(span(subnet.gateway)):
            chosen.append(subnet)
    return chosen


def is_routed_by(host: LiveHost | None, network: Network | None, subnet: str) -> bool:
    """Return whether a host routes a subnet (an id) in which it has a port, by the host's own report."""
    is_wanted = network is not None and network.is_host_routed
    return is_wanted and host is not None and ROUTES in host.abilities and subnet not in host.unrouted


def _is_private(prefix: str) -> bool:
    network = ip_network(prefix)
    return network.prefixlen >= _DEFAULT_BITS and not network.is_global and not network.is_link_local
