"""From a gateway host to the inside, by the router's routes: replies to SNAT, and untranslated packets.

On a gateway host, whether it is the first or not
    ENTER           to the router's MAC and to an untranslated prefix --> ENTER_FIT --> ENTER_BACKEND
                    the same from a prefix inside --> drop (RFC 3704)
                    a ping of a router's address there --> LOCAL
    ENTER_BACKEND   by the longest prefix --> NEIGHBOUR, and on as any packet; several next hops: ENTER_SLOT
    LEAVE           from an untranslated prefix --> out, with the router's MAC
    UPLINK          another router's next hop is this router --> ENTER
On the endpoint's host
    L2              from `FROM_OUTSIDE_MAC` --> the endpoint, as any packet from outside (`ingress.py`)

Untranslated packets leave no state on the gateway host, so a failover breaks no connection. Their source MAC
marks them between hosts, because an external sender is a member of no security group, whatever its address.
"""

from collections.abc import Iterator
from functools import partial

from plait.apps.external import back_in, from_beside
from plait.apps.ingress import delivered, gateways_on, going_into, inside
from plait.apps.route import by_links, links_of
from plait.apps.router_rules import RoutePriorities
from plait.flows.actions import LARGEST_MTU_BYTES
from plait.flows.address_numbers import mac_number, prefix_match
from plait.flows.flow import Flow
from plait.flows.matches import ECHO_REQUESTS, ETH_TYPES, next_hop_is
from plait.flows.pipeline import Table
from plait.flows.registers import FROM_TUNNEL, NETWORK, ROUTER
from plait.flows.tables.dnat import EnterBackendTable, EnterFitTable, EnterSlotTable, EnterTable
from plait.flows.tables.snat import LeaveTable, UplinkTable
from plait.flows.tables.switching import L2Table
from plait.model.addresses import mac_of
from plait.model.entities import Network
from plait.model.external import RouterGateway
from plait.model.routers import Router
from plait.model.topology import Route, span
from plait.model.view.lens import Lens
from plait.model.view.packet_path import inward_routes
from plait.wire.openflow.actions import apply, dec_ttl, goto, instructions, set_field
from plait.wire.openflow.oxm import match

FROM_OUTSIDE_MAC = 0x02_50_4C_00_00_03
"""Between hosts: the source MAC of packets that a gateway host has routed in without translation."""


def routes(lens: Lens, router: Router, external: Network, mac: int, version: int) -> Iterator[Flow]:
    """Yield a gateway host's flows for one IP version; `mac` is the router's on the external network."""
    gateway = router.gateway
    if gateway is None or (address := gateway.address(version)) is None:
        return
    known = inward_routes(router, lens.routes(router.id), lens.served_by(router.id))
    own = [each for each in known if span(each.prefix).version == version]
    for route in own:
        is_routed = gateway.is_routed(route.prefix)
        yield from _into(lens, router, external, route, mac, is_routed=is_routed)
        if is_routed:
            yield from _untranslated(lens, router, external, route, mac)
    if any(gateway.is_routed(each.prefix) for each in own):
        yield from _pings(lens, router, gateway, external, mac, version)
        yield from from_beside(lens, external, {"eth_type": ETH_TYPES[version]}, mac)
        # A switch gets no answer to its own ARP request.
        yield UplinkTable.LOCAL_ROUTER.flow(
            match(**NETWORK.is_(external.vni), **next_hop_is(address)), back_in(mac)
        )


def routed_in_mac(host: str, network: Network) -> int:
    """Return the source MAC of packets that a host routes in. Physical switches must see it at one host."""
    return (
        FROM_OUTSIDE_MAC if network.physical is None else mac_number(mac_of(f"{host}/{network.id}/outside"))
    )


def _pings(
    lens: Lens, router: Router, gateway: RouterGateway, external: Network, mac: int, version: int
) -> Iterator[Flow]:
    """Answer pings of the routers' addresses on untranslated subnets."""
    served = (each for each in lens.served_by(router.id) if each.version == version)
    for network, subnet in {(each.network, each.subnet) for each in served if gateway.is_routed(each.prefix)}:
        for each in (each for each in lens.interfaces_on(network) if each.subnet == subnet):
            ping = prefix_match(each.address, "dst") | ECHO_REQUESTS[each.version]
            asked = match(**NETWORK.is_(external.vni), eth_dst=mac, **ping)
            yield EnterTable.ROUTER_PING.flow(asked, goto(Table.LOCAL))


def _into(
    lens: Lens, router: Router, external: Network, route: Route, mac: int, *, is_routed: bool
) -> Iterator[Flow]:
    asked = {**NETWORK.is_(external.vni), **ROUTER.is_(router.vni), **prefix_match(route.prefix, "dst")}
    mark = partial(routed_in_mac, lens.here_is()) if is_routed else None
    links = [FROM_TUNNEL.set(0) + each for each in links_of(lens, route, mark=mark)]
    priorities = RoutePriorities(
        EnterBackendTable.INWARD_ROUTE.at(route.bits), EnterSlotTable.INWARD_ROUTE.at(route.bits)
    )
    if links:
        yield from by_links(priorities, {**asked, "eth_dst": mac}, links, goto(Table.NEIGHBOUR))
    else:
        # No wider route may take its packets elsewhere.
        yield priorities.prefix.flow(match(**asked, eth_dst=mac), b"")


def _untranslated(lens: Lens, router: Router, external: Network, route: Route, mac: int) -> Iterator[Flow]:
    of_external, of_router = NETWORK.is_(external.vni), ROUTER.is_(router.vni)
    source, destination = prefix_match(route.prefix, "src"), prefix_match(route.prefix, "dst")
    out = instructions(apply(set_field("eth_src", mac)), goto(Table.OUTSIDE))
    yield LeaveTable.ROUTED_PREFIX.flow(match(**of_external, **of_router, **source), out)
    yield EnterTable.SPOOFED.flow(match(**of_external, eth_dst=mac, **source), b"")
    networks = filter(None, (lens.network(hop.interface.network) for hop in route.hops))
    narrowest = min(networks, key=lambda each: lens.mtu_bytes(each) or LARGEST_MTU_BYTES, default=None)
    if narrowest is None:
        return
    fits = instructions(apply(going_into(lens, narrowest)), goto(Table.ENTER_FIT))
    yield EnterTable.ROUTED_PREFIX.at(route.bits).flow(match(**of_external, eth_dst=mac, **destination), fits)
    routed = apply(dec_ttl(), NETWORK.set(external.vni), ROUTER.set(router.vni))
    fitting = match(**NETWORK.is_(narrowest.vni), eth_dst=mac, eth_type=destination["eth_type"])
    yield EnterFitTable.ROUTED_PREFIX.flow(fitting, instructions(routed, goto(Table.ENTER_BACKEND)))


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows to an endpoint of this host for packets that a gateway host has routed in."""
    endpoint = lens.endpoint(id)
    if endpoint is None or endpoint.ofport is None:
        return
    ways: dict[bytes, bytes] = {}
    for interface, _, gateway in gateways_on(lens, endpoint.network):
        external = lens.network(gateway.network) if gateway.hosts else None
        if external is None or not gateway.routes_version(interface.version):
            continue
        for address in (each for each in endpoint.ips if span(interface.prefix).covers(span(each))):
            if (to := inside(lens, endpoint, address, external)) is not None:
                receiver = {"eth_dst": mac_number(to.mac), "eth_type": ETH_TYPES[interface.version]}
                for mark in {routed_in_mac(host, to.network) for host in gateway.hosts}:
                    came = match(**NETWORK.is_(to.network.vni), **receiver, eth_src=mark)
                    # Track the connection, or a floating IP would translate its answers as a new one.
                    ways.setdefault(came, delivered(to, b"", dec=False))
    yield from (L2Table.ROUTED_INGRESS.flow(came, way) for came, way in ways.items())
