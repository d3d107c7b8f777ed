"""Routing from a gateway host to the networks behind a router: replies to SNAT, and routed prefixes.

A routed prefix is an inside prefix that the router forwards without NAT. The flows by OpenFlow table:

On every gateway host, active or standby
    ENTER           to the router's MAC and to a routed prefix --> ENTER_FIT --> ENTER_BACKEND
                    to the router's MAC, from a routed prefix --> drop, as spoofed (RFC 3704)
                    a ping of a router's address in a routed prefix --> LOCAL
    ENTER_BACKEND   by the longest prefix --> NEIGHBOUR, as any routed packet; several next hops: ENTER_SLOT
    LEAVE           from a routed prefix --> OUTSIDE, with the router's MAC
    UPLINK          another router's egress, with this router's external address as its next hop --> ENTER
On the endpoint's host
    L2              from `FROM_OUTSIDE_MAC` --> the endpoint, as any packet from outside (`ingress.py`)

A routed prefix's packets leave no state on the gateway host, so a failover breaks no connection. Between
hosts, its ingress has a marker as the source MAC, so that the sender counts as a member of no security group.
"""

from collections.abc import Iterator
from functools import partial

from plait.apps.external import hairpin_instructions, on_link_hairpin_flows
from plait.apps.ingress import delivery_instructions, egress_gateways, enter_actions, ingress_target
from plait.apps.qos import router_qos
from plait.apps.route import ecmp_route_flows, route_links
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
from plait.model.entities import Network
from plait.model.networks.addresses import mac_of
from plait.model.routing.external import RouterGateway
from plait.model.routing.routers import Router
from plait.model.routing.topology import Route, span
from plait.model.view.lens import Lens
from plait.model.view.packet_path import inward_routes
from plait.wire.openflow.actions import apply, dec_ttl, goto, instructions, set_field
from plait.wire.openflow.oxm import match

FROM_OUTSIDE_MAC = 0x02_50_4C_00_00_03
"""The marker that a gateway host sets as the source MAC of external packets to a routed prefix.

The endpoint's host then counts the sender as a member of no security group, whatever its IP address.
"""


def inward_route_flows(
    lens: Lens, router: Router, external: Network, mac: int, version: int
) -> Iterator[Flow]:
    """Yield a gateway host's routes from the external network to the prefixes behind a router.

    Replies to the router's SNAT follow these routes in ENTER_BACKEND, after conntrack. For a prefix without
    NAT, further flows accept packets to it in ENTER, and packets from it in LEAVE. A route is left out if one
    of its next hops is on a subnet that has no egress by this router. `mac` is the router's external MAC.
    """
    gateway = router.gateway
    if gateway is None or (address := gateway.address(version)) is None:
        return
    all_routes = inward_routes(router, lens.routes(router.id), lens.served_by(router.id))
    version_routes = [route for route in all_routes if span(route.prefix).version == version]
    for route in version_routes:
        is_routed = gateway.is_routed(route.prefix)
        yield from _route_flows(lens, router, external, route, mac, is_routed=is_routed)
        if is_routed:
            yield from _routed_prefix_flows(lens, router, external, route, mac)
    if any(gateway.is_routed(route.prefix) for route in version_routes):
        yield from _router_ping_flows(lens, router, gateway, external, mac, version)
        yield from on_link_hairpin_flows(lens, external, {"eth_type": ETH_TYPES[version]}, mac)
        # Another router on this host can't resolve this next hop: a switch does not answer its own ARP.
        yield UplinkTable.LOCAL_ROUTER.flow(
            match(**NETWORK.is_(external.vni), **next_hop_is(address)), hairpin_instructions(mac)
        )


def routed_ingress_mac(host: str, network: Network) -> int:
    """Return the marker that the gateway host `host` gives external packets to routed addresses in `network`.

    It is their source MAC, and tells the endpoint's host that the sender is external. An overlay uses
    `FROM_OUTSIDE_MAC`. On a physical network each gateway host has its own marker, because physical switches
    must see a MAC at one host only.
    """
    return (
        FROM_OUTSIDE_MAC if network.physical is None else mac_number(mac_of(f"{host}/{network.id}/outside"))
    )


def _router_ping_flows(
    lens: Lens, router: Router, gateway: RouterGateway, external: Network, mac: int, version: int
) -> Iterator[Flow]:
    """Yield the flows of ENTER that send external pings of router interfaces to LOCAL, which answers them.

    They cover the interfaces of any router on the routed subnets that use `gateway`. The ping must be
    addressed to `mac`, the external MAC of `router`.
    """
    served = (interface for interface in lens.served_by(router.id) if interface.version == version)
    for network, subnet in {
        (interface.network, interface.subnet) for interface in served if gateway.is_routed(interface.prefix)
    }:
        for interface in (
            interface for interface in lens.interfaces_on(network) if interface.subnet == subnet
        ):
            ping = prefix_match(interface.address, "dst") | ECHO_REQUESTS[interface.version]
            ping_match = match(**NETWORK.is_(external.vni), eth_dst=mac, **ping)
            yield EnterTable.ROUTER_PING.flow(ping_match, goto(Table.LOCAL))


def _route_flows(
    lens: Lens, router: Router, external: Network, route: Route, mac: int, *, is_routed: bool
) -> Iterator[Flow]:
    """Yield the flows that give a packet from outside the next hop of one `route`, and send it to NEIGHBOUR.

    ENTER_BACKEND matches the route's prefix and `mac`, the router's external MAC. With several next hops,
    ENTER_SLOT picks one by a hash; with none, the packet is dropped. If the prefix has no NAT (`is_routed`),
    a special source MAC tells the receiver's host that the packet is from outside (`routed_ingress_mac`).
    """
    to_prefix = {**NETWORK.is_(external.vni), **ROUTER.is_(router.vni), **prefix_match(route.prefix, "dst")}
    source_mac = partial(routed_ingress_mac, lens.here_is()) if is_routed else None
    links = [FROM_TUNNEL.set(0) + link for link in route_links(lens, route, mark=source_mac)]
    priorities = RoutePriorities(
        EnterBackendTable.INWARD_ROUTE.at(route.bits), EnterSlotTable.INWARD_ROUTE.at(route.bits)
    )
    if links:
        yield from ecmp_route_flows(priorities, {**to_prefix, "eth_dst": mac}, links, goto(Table.NEIGHBOUR))
    else:
        # Drop the packets, so that no shorter prefix routes them elsewhere.
        yield priorities.prefix.flow(match(**to_prefix, eth_dst=mac), b"")


def _routed_prefix_flows(
    lens: Lens, router: Router, external: Network, route: Route, mac: int
) -> Iterator[Flow]:
    """Yield a gateway host's flows that pass the routed prefix of `route` in and out, without NAT.

    Egress from the prefix leaves with `mac`, the router's external MAC. Ingress to the prefix is checked
    against the smallest MTU of the route's next hops, and then routed. Ingress that has its source in the
    prefix is dropped as spoofed.
    """
    in_external, in_router = NETWORK.is_(external.vni), ROUTER.is_(router.vni)
    source, destination = prefix_match(route.prefix, "src"), prefix_match(route.prefix, "dst")
    qos = router_qos(lens, router)
    egress = instructions(qos.egress, apply(set_field("eth_src", mac), qos.mark), goto(Table.OUTSIDE))
    yield LeaveTable.ROUTED_PREFIX.flow(match(**in_external, **in_router, **source), egress)
    yield EnterTable.SPOOFED.flow(match(**in_external, eth_dst=mac, **source), b"")
    networks = filter(None, (lens.network(hop.interface.network) for hop in route.hops))
    smallest_mtu_network = min(
        networks, key=lambda network: lens.mtu_bytes(network) or LARGEST_MTU_BYTES, default=None
    )
    if smallest_mtu_network is None:
        return
    enter_network = instructions(apply(enter_actions(lens, smallest_mtu_network)), goto(Table.ENTER_FIT))
    yield EnterTable.ROUTED_PREFIX.at(route.bits).flow(
        match(**in_external, eth_dst=mac, **destination), enter_network
    )
    route_actions = apply(dec_ttl(), NETWORK.set(external.vni), ROUTER.set(router.vni))
    mtu_checked = match(
        **NETWORK.is_(smallest_mtu_network.vni), eth_dst=mac, eth_type=destination["eth_type"]
    )
    yield EnterFitTable.ROUTED_PREFIX.flow(
        mtu_checked, instructions(qos.ingress, route_actions, goto(Table.ENTER_BACKEND))
    )


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows of L2 that deliver external packets to routed addresses of the local endpoint `id`.

    They match the endpoint's MAC and a gateway host's marker (`routed_ingress_mac`), and apply the endpoint's
    security groups as to any external sender. There are flows only for an IP version that a router with
    gateway hosts passes without NAT.
    """
    endpoint = lens.endpoint(id)
    if endpoint is None or endpoint.ofport is None:
        return
    instructions_by_match: dict[bytes, bytes] = {}
    for interface, _, gateway in egress_gateways(lens, endpoint.network):
        external = lens.network(gateway.network) if gateway.hosts else None
        if external is None or not gateway.routes_version(interface.version):
            continue
        for address in (ip for ip in endpoint.ips if span(interface.prefix).covers(span(ip))):
            if (target := ingress_target(lens, endpoint, address, external)) is not None:
                receiver = {"eth_dst": mac_number(target.mac), "eth_type": ETH_TYPES[interface.version]}
                for marker_mac in {routed_ingress_mac(host, target.network) for host in gateway.hosts}:
                    routed_ingress = match(**NETWORK.is_(target.network.vni), **receiver, eth_src=marker_mac)
                    # Track the connection, or a floating IP would SNAT its replies as a new connection.
                    instructions_by_match.setdefault(
                        routed_ingress, delivery_instructions(target, b"", dec=False)
                    )
    yield from (
        L2Table.ROUTED_INGRESS.flow(routed_ingress, deliver)
        for routed_ingress, deliver in instructions_by_match.items()
    )
