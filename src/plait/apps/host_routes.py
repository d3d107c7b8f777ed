"""Subnets that the host routes (`model/view/routed_subnets.py`): they cross the host uplink untranslated.

    RESOLVE    the host asks for an endpoint of its own --> ANSWER, with the switch's MAC on the link
    ENTER      to that endpoint --> ENTER_FIT --> its security groups, as from any client outside
    ROUTE      to the gateway's address --> EXIT: the host has it. Only pings and DNS end in the switch
               to the cloud's metadata service, from a network that may reach it --> EXIT
               to a link-local address of the host itself, from any subnet with egress --> EXIT
    EXIT_NEW   from an endpoint's own address --> LEAVE; from an internal network only answers
    OUTSIDE    to a routed subnet --> drop, because the host would join the networks

The flows of `snat.py` and `published.py` stay below these. They serve the connections that began before the
subnet was routed, the sources that an endpoint forwards, and the ports that other hosts publish.
Connections are tracked in the port's zone, so that the uplink's guards and the port's limits see them.
"""

from collections.abc import Iterator

from plait.apps.egress import ExternalHere, outside
from plait.apps.ingress import behind, delivered, entered, gateway_of
from plait.apps.resolve import responder_flow
from plait.apps.snat import leaving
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
from plait.model.host_address import METADATA_V4
from plait.model.host_uplink import is_host_uplink
from plait.model.routers import RouterInterface
from plait.model.topology import span
from plait.model.view.lens import Lens
from plait.model.view.records import ResolvedEndpoint, RoutedSubnet
from plait.wire.internet import PROTO_FRAGMENT
from plait.wire.openflow.actions import apply, ct, goto, instructions
from plait.wire.openflow.oxm import match


def link_local_route_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the routes from the subnet of a router's interface to link-local addresses."""
    interface = lens.interface(id)
    network = None if interface is None else lens.network(interface.network)
    if interface is None or network is None or interface.version == 6:
        return
    router = lens.router(interface.router)
    here = None if router is None or router.gateway is None else outside(lens, router.gateway.network)
    if here is not None and is_host_uplink(here.network):
        own = () if (host := lens.here()) is None else host.link_local
        for address in (*own, METADATA_V4) if network.reaches_metadata else own:
            yield _to_host(network.vni, interface.prefix, address, here)


def gateway_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows from a network's routed subnets to the host."""
    if (network := lens.network(id)) is None:
        return
    for subnet, here in _routed(lens, id):
        to_gateway, on_link = prefix_match(subnet.gateway, "dst"), NETWORK.is_(here.network.vni)
        mac = mac_number(subnet.router_mac or SERVICES_MAC)
        asked = {**NETWORK.is_(network.vni), "eth_dst": mac, **to_gateway}
        if subnet.router_mac is None:
            yield GatewayTable.HOST_GATEWAY.flow(match(**asked), goto(Table.ROUTE))
        yield _to_host(network.vni, subnet.prefix, subnet.gateway, here)
        to_subnet = match(**on_link, **prefix_match(subnet.prefix, "dst"))
        yield OutsideTable.HOST_ROUTED_SUBNET.flow(to_subnet, b"")
        yield OutsideTable.HOST_GATEWAY.flow(match(**on_link, **to_gateway), goto(Table.UPLINK))
        # The switch's own gateway takes more than pings: also the replies and errors that the host needs.
        ping = ECHO_REQUESTS[version_of(subnet.prefix)]
        for taken in (ping, {"ip_proto": PROTO_FRAGMENT}) if ":" in subnet.prefix else (ICMP[4],):
            yield ResolveTable.HOST_GATEWAY_ICMP.flow(match(**asked | taken), goto(Table.SERVICE))
        yield ResolveTable.HOST_GATEWAY_PING.flow(match(**asked | ping | UNFRAGMENTED), goto(Table.LOCAL))


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows between an endpoint of this host and the host."""
    endpoint = lens.endpoint(id)
    if endpoint is None or endpoint.ofport is None:
        return
    for address, subnet, here in routed_addresses(lens, endpoint):
        if (to := behind(lens, endpoint, address, _as_interface(subnet))) is None:
            continue
        on_link, mac = NETWORK.is_(here.network.vni), mac_number(here.exit.mac)
        yield responder_flow(here.network.vni, address, responder_instructions(mac))
        receiver = {"in_port": here.uplink, **prefix_match(address, "dst")}
        sender = {**on_link, "in_port": to.ofport, **prefix_match(address, "src")}
        if subnet.router_mac is None:
            receiver |= prefix_match(subnet.gateway, "src")
            yield ExitNewTable.HOST_ROUTED.flow(match(**sender, **CT_REPLY), goto(Table.LEAVE))
        else:
            tracked = apply(ct(commit=True, zone=nat_zone(to.ofport), table=Table.LEAVE))
            # A service's connection is tracked already, and a second one with its replies would clash.
            yield ExitNewTable.HOST_ROUTED_NEW.flow(match(**sender, **NEW, **SERVICE.is_(0)), tracked)
            yield ExitNewTable.HOST_ROUTED.flow(match(**sender), goto(Table.LEAVE))
        yield leaving(sender, mac)
        yield EnterTable.ROUTED_ADDRESS.flow(match(**on_link, **receiver), entered(lens, to.network))
        # The host has counted the hop.
        arriving = match(**NETWORK.is_(to.network.vni), **receiver)
        yield EnterFitTable.HOST_ROUTED.flow(arriving, delivered(to, b"", dec=False))


def routed_addresses(
    lens: Lens, endpoint: ResolvedEndpoint
) -> Iterator[tuple[str, RoutedSubnet, ExternalHere]]:
    """Yield the addresses of a local endpoint that the host routes, with their subnets and the uplink."""
    for subnet, here in _routed(lens, endpoint.network):
        own = (each for each in endpoint.ips if span(subnet.prefix).covers(span(each)))
        yield from ((each, subnet, here) for each in dict.fromkeys(own))


def _routed(lens: Lens, id: str) -> Iterator[tuple[RoutedSubnet, ExternalHere]]:
    """Yield a network's routed subnets. A router that has gone closes them before the agent follows."""
    network = lens.network(id)
    for each in lens.subnets(id) if network is not None and network.is_host_routed else ():
        subnet = lens.get(RoutedSubnet, each.id)
        if subnet is None or (here := outside(lens, subnet.uplink)) is None:
            continue
        if subnet.router_mac is None or gateway_of(lens, id, subnet.gateway, here.network) is not None:
            yield subnet, here


def _to_host(vni: int, source: str, target: str, here: ExternalHere) -> Flow:
    sent = match(**NETWORK.is_(vni), **prefix_match(source, "src") | prefix_match(target, "dst"))
    to_host = instructions(apply(NETWORK.set(here.network.vni)), goto(Table.EXIT))
    return RouteTable.TO_HOST.flow(sent, to_host)


def _as_interface(subnet: RoutedSubnet) -> RouterInterface:
    """Return the host as the router that it is for the subnet."""
    mac = subnet.router_mac or SERVICES_MAC
    return RouterInterface(
        router=subnet.uplink,
        subnet=subnet.id,
        network=subnet.network,
        prefix=subnet.prefix,
        address=subnet.gateway,
        mac=mac,
    )
