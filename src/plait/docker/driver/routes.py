"""The gateways and routes that `Join` gives a container. Pure.

Rule 1: Docker takes the default route from the first network by name that has a gateway. So a network
without egress names none if another one may have egress, and gives routes to its routers' subnets instead.
Rule 2: an internal network names none at all, so that a connection to the outside fails at once.
Rule 3: Docker refuses a second route to a destination, and a route to one of the container's networks.
Rule 4: a plugin can add routes only in `Join`, and a bridge or a VPN may take the default route at any time.
So a container's first endpoint has a route to the resolver, and so does the next one without a gateway.
"""

from collections.abc import Collection, Sequence
from ipaddress import ip_network
from typing import NamedTuple

from plait.frontends.endpoint_config import InterfaceConfig
from plait.model.networks.host_address import any_resolver
from plait.model.routing.topology import span
from plait.net.devices.links import Route


class Sibling(NamedTuple):
    """Another endpoint of the container. `given`: its routes; None if an earlier agent has given them."""

    config: InterfaceConfig
    has_egress: bool
    given: Sequence[Route] | None


def plan_routes(
    config: InterfaceConfig, siblings: Sequence[Sibling], on_link: Collection[str], *, is_gateway: bool
) -> list[Route]:
    """Return an endpoint's routes, without default ones. `on_link`: other networks' prefixes (rule 3)."""
    routes = [route for route in config.end.routes if route.gateway not in config.gateways]
    # One route is enough, and that of IPv4 comes first: a container may have IPv6 turned off.
    for gateway in () if siblings and is_gateway else config.gateways[:1]:
        routes += [Route(prefix, gateway) for prefix in _free_resolver_prefixes(gateway, siblings)[:1]]
    if is_gateway:
        return routes
    routed = (route.destination for sibling in siblings for route in sibling.config.inside)
    taken = [span(prefix) for prefix in (*routed, *on_link)]
    inside = {route.destination: route for route in config.inside}
    return routes + [route for prefix, route in inside.items() if not any(map(span(prefix).overlaps, taken))]


def _free_resolver_prefixes(gateway: str, siblings: Sequence[Sibling]) -> list[str]:
    """The resolver has two prefixes, because of rule 3. A wider one would cover the metadata service."""
    resolver = ip_network(any_resolver(version=6 if ":" in gateway else 4))
    prefixes, taken = [str(resolver.supernet()), str(resolver)], set[str]()
    for sibling in siblings:
        if sibling.given is None:
            taken.update(prefixes[:1] if sibling.has_egress else prefixes)
        else:
            taken.update(route.destination for route in sibling.given)
    return [prefix for prefix in prefixes if prefix not in taken]
