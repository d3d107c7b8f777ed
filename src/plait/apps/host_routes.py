"""Host-routed subnets: the host's kernel routes them, so their packets cross the host uplink without NAT.

The host uplink is the link between the switch and its host's kernel. `model/view/routed_subnets.py` decides
which subnets the host routes. An internal network is one without egress, as with Docker's `--internal`. The
flows by OpenFlow table:

    RESOLVE    the host's ARP or ND request for a local endpoint --> ANSWER, with the switch's MAC on the
               host uplink
    ENTER      to that endpoint --> ENTER_FIT --> its security groups, as from any external client
    ROUTE      to the gateway address, which the host has --> EXIT. Only pings and DNS end in the switch
               to the cloud's metadata service, from a network that may reach it --> EXIT
               to a link-local address of the host itself, from any subnet with egress --> EXIT
    EXIT_NEW   from an endpoint's own address --> LEAVE; from an internal network, only replies
    OUTSIDE    to a host-routed subnet --> drop, because the host would route between separate networks

The flows of `snat.py` and `published.py` stay in place, at lower priorities. They serve the connections that
began before the subnet was routed, the sources that an endpoint forwards, and the published ports of other
hosts. Connections are tracked in the endpoint's NAT zone, so that its connection limits apply, and so that
new connections to the host's tunnel and BGP ports are dropped.
"""

from collections.abc import Iterator

from plait.apps.egress import LocalUplink, lacks_host_uplink, local_uplink
from plait.apps.ingress import (
    delivery_instructions,
    enter_instructions,
    ingress_target_via,
    interface_towards,
)
from plait.apps.resolve import responder_flow
from plait.apps.snat import egress_flow
from plait.flows.actions import responder_instructions
from plait.flows.address_numbers import mac_number, prefix_match
from plait.flows.alias import SERVICES_MAC
from plait.flows.flow import Flow
from plait.flows.matches import CT_REPLY, ECHO_REQUESTS, ICMP, NEW, UNFRAGMENTED, version_of
from plait.flows.pipeline import Table
from plait.flows.registers import NETWORK, SERVICE
from plait.flows.tables.dnat import EnterFitTable, EnterTable
from plait.flows.tables.local_replies import ResolveTable
from plait.flows.tables.routing import GatewayTable, RouteTable
from plait.flows.tables.snat import ExitNewTable, OutsideTable
from plait.flows.zones import nat_zone
from plait.model.networks.host_address import METADATA_V4
from plait.model.routing.host_uplink import is_host_uplink
from plait.model.routing.routers import RouterInterface
from plait.model.routing.topology import span
from plait.model.view.lens import Lens
from plait.model.view.records import ResolvedEndpoint, RoutedSubnet
from plait.wire.internet import PROTO_FRAGMENT
from plait.wire.openflow.actions import apply, ct, goto, instructions
from plait.wire.openflow.oxm import match


def link_local_route_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that route to the 169.254.0.0/16 addresses on the host's own network devices.

    Routers otherwise drop link-local packets. These flows in ROUTE send those from the IPv4 subnet of the
    router interface `id` to EXIT, and so to the host's kernel, if the router's gateway is the host uplink.
    The cloud's metadata address gets such a flow, too, if the network has `reaches_metadata`.
    """
    interface = lens.interface(id)
    network = None if interface is None else lens.network(interface.network)
    if interface is None or network is None or interface.version == 6:
        return
    router = lens.router(interface.router)
    external = (
        None if router is None or router.gateway is None else local_uplink(lens, router.gateway.network)
    )
    if external is not None and is_host_uplink(external.network):
        host_addresses = () if (host := lens.here()) is None else host.link_local
        for address in (*host_addresses, METADATA_V4) if network.reaches_metadata else host_addresses:
            yield _route_to_host_flow(network.vni, interface.prefix, address, external)


def gateway_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that send packets for a subnet's gateway address to the host's kernel, which owns it.

    They serve each host-routed subnet of the network `id`. The switch itself answers unfragmented pings to
    the gateway address. Packets from any network that would leave by the host uplink for another address of
    the subnet are dropped, because the kernel would route between separate networks.
    """
    if (network := lens.network(id)) is None:
        return
    for subnet, external in _host_routed_subnets(lens, id):
        to_gateway, on_uplink = prefix_match(subnet.gateway, "dst"), NETWORK.is_(external.network.vni)
        mac = mac_number(subnet.router_mac or SERVICES_MAC)
        gateway_match = {**NETWORK.is_(network.vni), "eth_dst": mac, **to_gateway}
        if subnet.router_mac is None:
            yield GatewayTable.HOST_GATEWAY.flow(match(**gateway_match), goto(Table.ROUTE))
        yield _route_to_host_flow(network.vni, subnet.prefix, subnet.gateway, external)
        to_subnet = match(**on_uplink, **prefix_match(subnet.prefix, "dst"))
        yield OutsideTable.HOST_ROUTED_SUBNET.flow(to_subnet, b"")
        yield OutsideTable.HOST_GATEWAY.flow(match(**on_uplink, **to_gateway), goto(Table.UPLINK))
        # GATEWAY_PING matches more than pings: it would also take the replies and errors that the host needs.
        ping = ECHO_REQUESTS[version_of(subnet.prefix)]
        for icmp_match in (ping, {"ip_proto": PROTO_FRAGMENT}) if ":" in subnet.prefix else (ICMP[4],):
            yield ResolveTable.HOST_GATEWAY_ICMP.flow(
                match(**gateway_match | icmp_match), goto(Table.SERVICE)
            )
        yield ResolveTable.HOST_GATEWAY_PING.flow(
            match(**gateway_match | ping | UNFRAGMENTED), goto(Table.LOCAL)
        )


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that carry packets without NAT between the local endpoint `id` and the host's kernel.

    They serve each of its addresses in a host-routed subnet. The switch answers the kernel's ARP or ND for
    the address. Packets from the host uplink to the address reach the endpoint through its security groups,
    and the endpoint's packets from the address may leave by the host uplink. If the network has no egress
    (Docker's `--internal`), only the host may connect, from the subnet's gateway address, and only replies
    may leave.
    """
    endpoint = lens.endpoint(id)
    if endpoint is None or endpoint.ofport is None:
        return
    for address, subnet, external in routed_addresses(lens, endpoint):
        if (target := ingress_target_via(lens, endpoint, address, _host_as_interface(subnet))) is None:
            continue
        on_uplink, mac = NETWORK.is_(external.network.vni), mac_number(external.exit.mac)
        yield responder_flow(external.network.vni, address, responder_instructions(mac))
        ingress_match = {"in_port": external.uplink, **prefix_match(address, "dst")}
        egress_match = {**on_uplink, "in_port": target.ofport, **prefix_match(address, "src")}
        if subnet.router_mac is None:
            ingress_match |= prefix_match(subnet.gateway, "src")
            yield ExitNewTable.HOST_ROUTED.flow(match(**egress_match, **CT_REPLY), goto(Table.LEAVE))
        else:
            commit = apply(ct(commit=True, zone=nat_zone(target.ofport), table=Table.LEAVE))
            # A connection to a service is committed already; a second entry would clash with its replies.
            yield ExitNewTable.HOST_ROUTED_NEW.flow(match(**egress_match, **NEW, **SERVICE.is_(0)), commit)
            yield ExitNewTable.HOST_ROUTED.flow(match(**egress_match), goto(Table.LEAVE))
        yield egress_flow(egress_match, mac)
        yield EnterTable.ROUTED_ADDRESS.flow(
            match(**on_uplink, **ingress_match), enter_instructions(lens, target.network)
        )
        # The host's kernel has already decremented the TTL.
        entered_match = match(**NETWORK.is_(target.network.vni), **ingress_match)
        yield EnterFitTable.HOST_ROUTED.flow(entered_match, delivery_instructions(target, b"", dec=False))


def routed_addresses(
    lens: Lens, endpoint: ResolvedEndpoint
) -> Iterator[tuple[str, RoutedSubnet, LocalUplink]]:
    """Yield (address, subnet, host uplink) for each address that `endpoint` has in a host-routed subnet."""
    for subnet, external in _host_routed_subnets(lens, endpoint.network):
        if lacks_host_uplink(lens, endpoint):
            return
        addresses = (address for address in endpoint.ips if span(subnet.prefix).covers(span(address)))
        yield from ((address, subnet, external) for address in dict.fromkeys(addresses))


def _host_routed_subnets(lens: Lens, id: str) -> Iterator[tuple[RoutedSubnet, LocalUplink]]:
    """Yield (subnet, host uplink) for each subnet of the network `id` that this host routes without NAT.

    A subnet whose router is gone is left out at once, before the agent has removed its `RoutedSubnet`.
    """
    network = lens.network(id)
    for network_subnet in lens.subnets(id) if network is not None and network.is_host_routed else ():
        subnet = lens.get(RoutedSubnet, network_subnet.id)
        if subnet is None or (external := local_uplink(lens, subnet.uplink)) is None:
            continue
        if (
            subnet.router_mac is None
            or interface_towards(lens, id, subnet.gateway, external.network) is not None
        ):
            yield subnet, external


def _route_to_host_flow(vni: int, source: str, destination: str, external: LocalUplink) -> Flow:
    """Return the flow in ROUTE that sends packets for the address `destination` to the host's kernel.

    It matches packets from the prefix `source` in the network `vni`. It moves them into the network of the
    host uplink `external`, and goes to EXIT.
    """
    route_match = match(**NETWORK.is_(vni), **prefix_match(source, "src") | prefix_match(destination, "dst"))
    to_host = instructions(apply(NETWORK.set(external.network.vni)), goto(Table.EXIT))
    return RouteTable.TO_HOST.flow(route_match, to_host)


def _host_as_interface(subnet: RoutedSubnet) -> RouterInterface:
    """Return a stand-in `RouterInterface` for the host's kernel, as the gateway of a subnet that it routes.

    It lets the kernel's packets be delivered to endpoints by the same code as a virtual router's.
    """
    mac = subnet.router_mac or SERVICES_MAC
    return RouterInterface(
        router=subnet.uplink,
        subnet=subnet.id,
        network=subnet.network,
        prefix=subnet.prefix,
        address=subnet.gateway,
        mac=mac,
    )
