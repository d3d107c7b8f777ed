"""The path of a packet from its sender to a network and a next hop there, computed from entities alone.

first hop   the endpoint's choice: the target, if it is on a subnet of the endpoint's, or a gateway
route       the router's choice: the longest prefix of its routes
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence

import msgspec

from plait.model.checks import ip
from plait.model.compose.applications import project_option
from plait.model.entities import Network, Port, Subnet
from plait.model.networks.flooding import is_switch_port
from plait.model.routing.routers import Router, RouterInterface, StaticRoute
from plait.model.routing.topology import Route, Topology, span
from plait.model.view.records import RemotePrefix

_NOT_ROUTED = ("169.254.0.0/16", "224.0.0.0/4", "fe80::/10", "ff00::/8")


class FirstHop(msgspec.Struct, frozen=True):
    """The first hop of an endpoint's packet: `gateway`, `machine`, or the target. `reason`: why it has none.

    `machine`: the address of a router on the physical network, which Plait does not know; or, if it
    `is_port`, that of the subnet's gateway port.
    """

    gateway: RouterInterface | None = None
    machine: str = ""
    is_port: bool = False
    reason: str = ""
    note: str = ""


class PacketPath(msgspec.Struct, frozen=True, kw_only=True):
    """The path of a packet. `hops`: (network, address of the next hop there); several: any of them.

    `router` and `route` are None where none is needed. `is_answered`: the router itself is the target;
    `is_outside`: it leaves through the gateway of `router`, which may be a later one than the sender's;
    `elsewhere`: it goes to a router that was learned by BGP. `explanation`: the end of `reason`, if it is
    something else than a route that the router lacks.
    """

    router: Router | None = None
    route: Route | None = None
    hops: tuple[tuple[str, str], ...] = ()
    is_answered: bool = False
    is_outside: bool = False
    elsewhere: RemotePrefix | None = None
    reason: str = ""
    explanation: str = ""


def no_router_on(network: Network) -> tuple[str, str]:
    """Return why no router can be on an internal network, and the remedy."""
    command = f"plait network set {network.name} --no-internal{project_option(network.project)}"
    return (
        f"network {network.name!r} is internal, so no router can be on it",
        f"'{command}' allows routers on it",
    )


def disabled_network(network: Network) -> str:
    command = f"plait network set {network.name} --enabled{project_option(network.project)}"
    return f"network {network.name!r} is disabled: '{command}' enables it"


def disabled_router(router: Router) -> str:
    """Return the message that a router is disabled, with the remedy."""
    command = f"plait router set {router.name} --enabled{project_option(router.project)}"
    return f"router {router.name!r} is disabled: '{command}' enables it"


def first_hop(
    port: Port,
    source: str,
    target: str,
    *,
    network: Network | None,
    subnets: Iterable[Subnet],
    interfaces: Iterable[RouterInterface],
    is_neighbour: bool,
) -> FirstHop:
    """Return where the endpoint at `port` sends a packet from its address `source` first.

    `subnets` and `interfaces` are those of its `network`; `is_neighbour`: the target is in it, too.
    """
    wanted = span(target)
    of_port = {fixed.subnet for fixed in port.addresses}
    own = [each for each in subnets if each.id in of_port and each.version == wanted.version]
    if any(span(each.prefix).covers(wanted) for each in own):
        return FirstHop()
    home = next((each for each in own if span(each.prefix).covers(span(source))), None)
    if home is None and any(span(pair.prefix).covers(span(source)) for pair in port.address_pairs):
        home = next(iter(own), None)  # An endpoint forwards by its default route.
    if home is None and is_neighbour and is_switch_port(port):
        return FirstHop(
            note=f"{source} is in no subnet of port {port.name!r}: {target} is assumed on its link"
        )
    if home is None:
        return FirstHop(reason=f"{source} is in no subnet of port {port.name!r}, so it has no gateway")
    standing = [each for each in interfaces if each.subnet == home.id]
    gateway = _gateway(home, standing, target)
    if gateway is not None:
        return FirstHop(gateway)
    if port.is_gateway_of(home):
        return FirstHop(
            reason=f"{target} lies outside {home.prefix}, whose gateway is port {port.name!r} itself: ask "
            "about another port of that machine"
        )
    if home.port_gateway is not None:
        note = f"via {home.gateway}, the subnet's gateway port: Plait does not know where that forwards to"
        return FirstHop(machine=home.port_gateway, is_port=True, note=note)
    outside = home.gateway if network is not None and network.physical is not None else None
    if is_neighbour and outside is not None:
        note = f"via {outside}, a router on the physical network that Plait does not know"
        return FirstHop(machine=outside, note=note)
    if is_neighbour:
        note = f"{target} lies outside {home.prefix}: the sender needs a route of its own there"
        return FirstHop(note=note)
    if standing:
        return FirstHop(
            reason=(
                f"the gateway of subnet {home.prefix} is {home.gateway}, but no router has that address: "
                f"the subnet's router is at {standing[0].address}"
            )
        )
    if outside is not None:
        return FirstHop(machine=outside)
    if network is not None and network.is_internal:
        return FirstHop(reason=f"{target} lies outside {home.prefix}, and {': '.join(no_router_on(network))}")
    return FirstHop(
        reason=f"{target} lies outside {home.prefix}, and no router is on that subnet: "
        f"'plait router interface add ROUTER {home.name}{project_option(home.project)}' puts one on it"
    )


def _gateway(home: Subnet, standing: list[RouterInterface], target: str) -> RouterInterface | None:
    """IPv4: by the subnet's longest route, or its gateway. IPv6: any router, as all advertise themselves."""
    routes = [
        (span(each.destination).bits, each.next_hop)
        for each in home.routes
        if span(each.destination).covers(span(target))
    ]
    address = max(routes)[1] if routes else home.gateway
    exact = next((each for each in standing if address is None or ip(each.address) == ip(address)), None)
    is_chosen = exact is not None or home.version == 4 or home.has_gateway_port
    return exact if is_chosen else next(iter(standing), None)


def way(
    topology: Topology,
    networks: Mapping[str, Network],
    port: Port,
    gateway: RouterInterface | None,
    target: str,
    learned: Iterable[RemotePrefix] = (),
    *,
    subnets: Iterable[Subnet] = (),
) -> PacketPath:
    """Return the path of a packet to `target` that the endpoint at `port` sends to `gateway` (None:
    directly).

    Names in reasons are those of routers. `learned`: what routers know by BGP. `subnets` include those of the
    router's external network.
    """
    if gateway is None:
        return PacketPath(hops=((port.network, target),))
    router = topology.routers.get(gateway.router)
    if router is None:
        return PacketPath(reason=f"router {gateway.router} is not known")
    if any(each.address == target for each in topology.answers_for(router.id)):
        return PacketPath(router=router, is_answered=True)
    wanted = span(target)
    if any(span(prefix).covers(wanted) for prefix in _NOT_ROUTED):
        return _unrouted(router, f"{target} is not routed", "it is valid only on its own link")
    known = [each for each in topology.routes(router.id) if span(each.prefix).covers(wanted)]
    longest = max((each.bits for each in known), default=-1)
    outward = (each for each in outward_prefixes(router, subnets) if span(each).covers(wanted))
    outside = max((span(each).bits for each in outward), default=-1)
    reaching = [each for each in learned if each.router == router.id and span(each.prefix).covers(wanted)]
    elsewhere = max(reaching, key=lambda each: span(each.prefix).bits, default=None)
    # An equal route of its own comes first, and so does its gateway before a default route.
    if elsewhere is not None and span(elsewhere.prefix).bits > max(longest, outside):
        return PacketPath(router=router, elsewhere=elsewhere)
    if outside > longest:
        return PacketPath(router=router, is_outside=True)
    if not known:
        problem = f"router {router.name!r} has no route to {target}"
        return _unrouted(router, problem, _pending_peer(topology, router, target))
    route = max(known, key=lambda each: each.bits)
    if route.out_by is not None:
        return PacketPath(router=topology.routers[route.out_by], route=route, is_outside=True)
    hops = tuple(
        (hop.interface.network, hop.address or target)
        for hop in route.hops
        if hop.interface.network in networks
    )
    if not hops:
        reason = f"route {route.prefix} of router {router.name!r} leads to no subnet"
        return PacketPath(router=router, route=route, reason=reason)
    return PacketPath(router=router, route=route, hops=hops)


def longest_route(routes: Iterable[Route], target: str) -> Route | None:
    """Return the route that packets for an address take among `routes`."""
    covering = (each for each in routes if span(each.prefix).covers(span(target)))
    return max(covering, key=lambda each: each.bits, default=None)


def network_of(target: str, routes: Iterable[Route]) -> str | None:
    """Return the network of an address's subnet; None if `routes` lead to a next hop, or nowhere."""
    route = longest_route(routes, target)
    if route is None or len(route.hops) != 1 or route.hops[0].address is not None:
        return None
    return route.hops[0].interface.network


def inward_routes(
    router: Router, routes: Iterable[Route], served: Collection[RouterInterface]
) -> list[Route]:
    """Return the routes by which a router's gateway hosts send packets in: to subnets that it serves.

    A route that covers the router's own external address, such as a default route, names nothing inside.
    """
    own = [span(each.address) for each in router.gateway.addresses] if router.gateway else []
    inside = {each.id for each in served}
    return [
        each
        for each in routes
        if each.hops and all(hop.interface.id in inside for hop in each.hops)
        if not any(map(span(each.prefix).covers, own))
    ]


def is_outward(router: Router, routes: Iterable[Route], subnets: Iterable[Subnet], target: str) -> bool:
    """Whether a router with these routes sends packets for an address to its external network."""
    route = longest_route(routes, target)
    outward = (span(each) for each in outward_prefixes(router, subnets))
    return any(each.covers(span(target)) and (route is None or each.bits > route.bits) for each in outward)


def router_to(
    target: str, routers: Sequence[Router], routes_of: Callable[[str], Iterable[Route]]
) -> Router | None:
    """Return the first of the routers with the longest route to an address, else the first with a gateway."""
    routed = [(each, route) for each in routers if (route := longest_route(routes_of(each.id), target))]
    if routed:
        return max(routed, key=lambda each: each[1].bits)[0]
    return next((each for each in routers if each.gateway is not None), None)


def external_routes(router: Router, subnets: Iterable[Subnet]) -> Iterator[StaticRoute]:
    """Yield the router's static routes whose next hop is on its external network."""
    there = [span(each.prefix) for each in _external_subnets(router, subnets)]
    for static in router.routes:
        if len(static.next_hops) == 1 and any(each.covers(span(static.next_hops[0])) for each in there):
            yield static


def _external_subnets(router: Router, subnets: Iterable[Subnet]) -> list[Subnet]:
    return [each for each in subnets if router.gateway is not None and each.network == router.gateway.network]


def outward_prefixes(router: Router, subnets: Iterable[Subnet]) -> Iterator[str]:
    """Yield the prefixes that the router sends to its external network, unless a route is as long."""
    if router.gateway is None:
        return
    external = _external_subnets(router, subnets)
    yield from ("0.0.0.0/0", "::/0", *(each.prefix for each in external))
    yield from (each.destination for each in external_routes(router, external))


def _unrouted(router: Router, problem: str, explanation: str) -> PacketPath:
    reason = f"{problem}: {explanation}" if explanation else problem
    return PacketPath(router=router, reason=reason, explanation=explanation)


def _pending_peer(topology: Topology, router: Router, target: str) -> str:
    """Return which router would have a route if both sides agreed to be joined; "" if none would."""
    for one, other in sorted(topology.one_sided()):
        far = other if router.id == one else one
        if router.id not in (one, other) or not _is_on_subnet_of(topology, far, target):
            continue
        asking, asked = topology.routers.get(one), topology.routers.get(other)
        if asking is not None and asked is not None:
            return (
                f"router {asking.name!r} wants to be "
                f"joined to {asked.name!r}, which has not agreed yet: {_agreeing(asked, asking)}"
            )
    return ""


def _is_on_subnet_of(topology: Topology, router: str, target: str) -> bool:
    return any(span(each.prefix).covers(span(target)) for each in topology.interfaces(router))


def _agreeing(asked: Router, asking: Router) -> str:
    """Return the command by which the other side agrees."""
    if asked.project == asking.project:
        return f"'plait router peer add {asked.name} {asking.name}{project_option(asked.project)}'"
    return f"'plait router peer add {asked.name} {asking.project}/{asking.name} -p {asked.project}'"
