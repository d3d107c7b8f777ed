"""The further external gateways of a router, and the routes that use them. Pure.

A router of Plait has one gateway, so each further one belongs to a peer without interfaces. As with ML2/OVN,
the default route uses the first gateway. A further one takes the prefixes of its network, and the static
routes with a next hop there. Of several gateways on one network, the first takes all of that.
"""

from collections.abc import Collection, Iterable

from neutron_lib import constants

from plait.model.routing.routers import StaticRoute
from plait.model.routing.topology import span
from plait_neutron.kinds.subnet import is_routable
from plait_neutron.sync.kind import Row

KIND = "router_gateway"
PREFIX = "gateway-"


def name_of(port: str) -> str:
    """Return the name of the router in Plait that has the gateway at a port."""
    return PREFIX + port


def gateway_ports(ports: Iterable[Row]) -> list[Row]:
    """Return those of a router's ports that are gateways, sorted by id."""
    found = (each for each in ports if each["device_owner"] == constants.DEVICE_OWNER_ROUTER_GW)
    return sorted(found, key=lambda each: each["id"])


def further_ports(router: Row) -> list[Row]:
    """Return the ports of a router's further gateways; none while it has no first one."""
    first = router["gw_port_id"]
    return [each for each in gateway_ports(router["ports"]) if first not in (None, each["id"])]


def prefixes(router: Row, network: str) -> list[str]:
    """Return the prefixes of one of a router's networks."""
    there = (each["cidr"] for each in router["subnets"].values() if each["network_id"] == network)
    return list(filter(is_routable, there))


def own_routes(router: Row, static: Collection[StaticRoute]) -> frozenset[StaticRoute]:
    """Return a router's routes in Plait. `static` are those that it follows of Neutron's."""
    exits = _exits(router)
    routes = {prefix: StaticRoute(prefix, router=name_of(port)) for prefix, port in exits.items()}
    for each in static:
        port = _exit_of(each, exits)
        routes[each.destination] = (
            each if port is None else StaticRoute(each.destination, router=name_of(port))
        )
    return frozenset(routes.values())


def routes_at(router: Row, port: str, static: Collection[StaticRoute]) -> frozenset[StaticRoute]:
    """Return the routes of a further gateway: to its next hops, and back to the prefixes behind others."""
    exits = _exits(router)
    outside = {
        each: "" for one in gateway_ports(router["ports"]) for each in prefixes(router, one["network_id"])
    }
    inward = (each for each in static if _exit_of(each, outside) is None and each.destination not in outside)
    return frozenset(
        (
            *(each for each in static if _exit_of(each, exits) == port),
            *(StaticRoute(each.destination, router=router["id"]) for each in inward),
        )
    )


def _exits(router: Row) -> dict[str, str]:
    """Return the port of the further gateway that reaches each prefix."""
    exits: dict[str, str] = {}
    for port in further_ports(router):
        for prefix in prefixes(router, port["network_id"]):
            exits.setdefault(prefix, port["id"])
    first = prefixes(router, (router["external_gateway_info"] or {}).get("network_id", ""))
    return {prefix: port for prefix, port in exits.items() if prefix not in first}


def _exit_of(route: StaticRoute, exits: dict[str, str]) -> str | None:
    hop = span(route.next_hops[0])
    return next((port for prefix, port in exits.items() if span(prefix).covers(hop)), None)
