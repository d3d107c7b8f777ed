"""Floating IPs: one-to-one NAT between an external address and an endpoint, on the endpoint's host.

If several endpoints share the inside address, as with VRRP, the floating IP follows its current holder. The
flows by OpenFlow table:

RESOLVE    ARP or ND --> ANSWER, with the floating IP's own MAC, which stays the same when the endpoint moves
ENTER      to the floating IP --> ENTER_FIT: DNAT to the endpoint's address, in its port's NAT zone
EXIT_NEW   a new connection of the endpoint --> SNAT to the floating IP, in the same zone --> LEAVE

If the endpoint's host has no working uplink, gateway hosts answer ARP and ND, and relay the packets
(`floating_relay.py`). Connections from before the association keep their address (`floating_association.py`).

A shared floating IP has published ports instead of one endpoint. Its router's gateway hosts serve it:

On each gateway host     the flows of a host's SNAT address (`snat.py`), and published ports (`published.py`)
On the active one        RESOLVE: ARP or ND for the floating IP --> ANSWER

So the next gateway host takes over when the first fails, as for the router's addresses (`gateway_hosts.py`).

An upstream router may send a floating IP's packets to the virtual router, which BGP announces as next hop:

ENTER      to the router's MAC, on the active gateway host --> ENTER with the floating IP's MAC, or out by the
           uplink to the host that has the floating IP; replies leave from that host
"""

from collections.abc import Iterator
from typing import NamedTuple

from plait.apps import nat_exceptions
from plait.apps.egress import local_uplink
from plait.apps.external import hairpin_flow, on_link_hairpin_flows
from plait.apps.floating_relay import RELAYED_MAC, is_first_relay, relayed_floating_ip, relaying_routers
from plait.apps.gateway_hosts import hairpin_snat_flows, is_active_gateway_host
from plait.apps.ingress import (
    IngressTarget,
    delivery_instructions,
    egress_gateways,
    enter_actions,
    enter_instructions,
    ingress_target,
)
from plait.apps.qos import floating_ip_qos
from plait.apps.router_rules import HAIRPIN_IN_PORT
from plait.apps.snat import address_responder_flows, egress_flow, shared_address_flows
from plait.flows.address_numbers import mac_number, packed, prefix_match
from plait.flows.flow import Flow
from plait.flows.matches import NEW
from plait.flows.pipeline import Table
from plait.flows.registers import NETWORK, ROUTER
from plait.flows.tables.dnat import EnterFitTable, EnterTable
from plait.flows.tables.snat import ExitNewTable, LeaveTable
from plait.flows.zones import nat_zone
from plait.model.entities import Network
from plait.model.networks.addresses import mac_of
from plait.model.routing.external import FloatingAddress, Publication
from plait.model.routing.routers import Router
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import apply, ct, goto, instructions, nat, output, resubmit, set_field
from plait.wire.openflow.oxm import match


class LocalFloatingIp(NamedTuple):
    """A floating IP whose endpoint is on this host."""

    floating: FloatingAddress
    external: Network
    fixed_ip: str
    """The endpoint's own address, which the floating IP is translated to."""
    target: IngressTarget
    relayed_by: list[Router]
    """The routers whose gateway hosts are the floating IP's relays; empty if this host's uplink works."""

    @property
    def snat_action(self) -> bytes:
        """Return the action that commits a connection with SNAT to the floating IP, and goes on in LEAVE."""
        snat = nat("src", first=packed(self.floating.address))
        return ct(snat, commit=True, zone=nat_zone(self.target.ofport), table=Table.LEAVE)


def local_floating_ip(lens: Lens, id: str) -> LocalFloatingIp | None:
    """Return the floating IP `id` with the data that its NAT flows need, if its endpoint is on this host.

    Return None otherwise, or if no router connects the endpoint to the external network, or if this host has
    neither an uplink to that network nor a relay.
    """
    floating = lens.floating(id)
    if floating is None or floating.port_network is None or floating.inside is None:
        return None
    external, endpoint = lens.network(floating.network), lens.floating_holder(floating)
    if external is None or endpoint is None:
        return None
    target = ingress_target(lens, endpoint, floating.inside, external)
    routers = relaying_routers(lens, floating, external)
    if target is None or (lens.uplink(external) is None and not routers):
        return None
    return LocalFloatingIp(floating, external, floating.inside, target, routers)


def is_responder(lens: Lens, floating: FloatingAddress) -> bool:
    """Return whether this host answers ARP or ND for a floating IP.

    The endpoint's host answers, unless it uses relays: then the first live relay does. For a shared floating
    IP, the active gateway host of its router answers.
    """
    if (local := local_floating_ip(lens, floating.id)) is not None:
        return not local.relayed_by
    relayed = relayed_floating_ip(lens, floating.id)
    return is_active_gateway(lens, floating) if relayed is None else is_first_relay(lens, relayed)


def _is_routed_ipv6(lens: Lens, target: IngressTarget, address: str) -> bool:
    """Return whether `address` is IPv6, and a gateway of `target`'s network passes it without NAT."""
    gateways = egress_gateways(lens, target.network.id)
    return ":" in address and any(egress.gateway.is_routed(address) for egress in gateways)


def floating_ip_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the NAT flows of a floating IP, if its endpoint is on this host.

    Ingress gets DNAT to the endpoint's address and egress gets SNAT to the floating IP, each within its rate
    limit. Egress leaves by the uplink, or by a tunnel to a relay if this host has no working uplink.
    """
    local = local_floating_ip(lens, id)
    if local is None:
        return
    floating, external, fixed_ip, target, relayed_by = local
    mac = mac_number(floating.mac)
    in_external, zone = NETWORK.is_(external.vni), nat_zone(target.ofport)
    if not relayed_by:
        yield from address_responder_flows(external.vni, floating.address, mac)
    yield hairpin_flow(external, prefix_match(floating.address, "dst"), mac)
    yield from on_link_hairpin_flows(lens, external, prefix_match(floating.address, "dst"), mac)
    receiver = {"eth_dst": mac, **prefix_match(floating.address, "dst")}
    yield EnterTable.FLOATING_IP.flow(
        match(**in_external, **receiver), enter_instructions(lens, target.network)
    )
    yield from nat_exceptions.ingress_too_big_flows(
        {**in_external, **receiver}, zone, enter_actions(lens, target.network)
    )
    dnat = nat("dst", first=packed(fixed_ip))
    in_endpoint_network = NETWORK.is_(target.network.vni)
    qos = floating_ip_qos(lens, id)
    deliver = qos.ingress + delivery_instructions(target, dnat)
    yield EnterFitTable.FLOATING_IP.flow(match(**in_endpoint_network, **receiver), deliver)
    if _is_routed_ipv6(lens, target, fixed_ip):
        # Commit connections to the endpoint's own address, or their replies would get SNAT as new ones.
        to_fixed_ip = match(**in_endpoint_network, **prefix_match(fixed_ip, "dst"))
        yield EnterFitTable.ROUTED_WITH_FLOATING_IP.flow(to_fixed_ip, delivery_instructions(target, b""))
    from_port = {**in_external, "in_port": target.ofport}
    new_connection = match(**from_port, **prefix_match(fixed_ip, "src"), **NEW)
    yield ExitNewTable.FLOATING_NEW.flow(new_connection, apply(local.snat_action))
    sender = {**from_port, **prefix_match(floating.address, "src")}
    yield ExitNewTable.FLOATING_ESTABLISHED.flow(match(**sender), goto(Table.LEAVE))
    if not relayed_by:
        yield egress_flow(sender, mac, qos=qos)
    for router in relayed_by:
        to_relay = apply(
            ROUTER.set(router.vni), set_field("eth_src", mac), set_field("eth_dst", RELAYED_MAC), qos.mark
        )
        # The first router's relays also take the packets of routers that have no relay.
        is_first = router is relayed_by[0]
        priority = LeaveTable.TO_RELAY if is_first else LeaveTable.TO_RELAY_OF_ROUTER
        by_router = {} if is_first else ROUTER.is_(router.vni)
        onward = instructions(qos.egress, to_relay, goto(Table.OUTSIDE))
        yield priority.flow(match(**sender, **by_router), onward)


def via_router_mac_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield a gateway host's flows for packets to the floating IP `id` that arrive at a router's MAC.

    An upstream router sends those if BGP announces the router as the next hop. This concerns the router of a
    shared floating IP, or else the routers by which the endpoint reaches the external network.

    The flows rewrite the destination MAC to the floating IP's. The packet passes ENTER again if the floating
    IP is shared, or if this host has its endpoint or is its relay. Otherwise the active gateway host sends
    the packet back out by the uplink, and a standby has no flow.
    """
    floating = lens.floating(id)
    external = None if floating is None else lens.network(floating.network)
    if floating is None or external is None or (uplink := lens.uplink(external)) is None:
        return
    owning_router = None if floating.router is None else lens.router(floating.router)
    port_gateways = () if floating.port_network is None else egress_gateways(lens, floating.port_network)
    for gateway in (
        {egress.gateway for egress in port_gateways}
        if owning_router is None
        else filter(None, [owning_router.gateway])
    ):
        if gateway.mac is None or gateway.network != external.id or lens.here_is() not in gateway.hosts:
            continue
        mac, set_floating_mac = mac_number(gateway.mac), set_field("eth_dst", mac_number(floating.mac))
        at_router_mac = match(
            **NETWORK.is_(external.vni), eth_dst=mac, **prefix_match(floating.address, "dst")
        )
        if owning_router is not None or local_floating_ip(lens, id) or relayed_floating_ip(lens, id):
            yield EnterTable.FLOATING_BY_ROUTER.flow(
                at_router_mac, apply(set_floating_mac, resubmit(Table.ENTER))
            )
        elif is_active_gateway_host(lens, gateway, external):
            to_uplink = set_field("eth_src", mac) + set_field("in_port", HAIRPIN_IN_PORT) + output(uplink)
            yield EnterTable.FLOATING_BY_ROUTER.flow(at_router_mac, apply(set_floating_mac, to_uplink))


class PublicAddress(NamedTuple):
    """An external address, and its MAC, at which this host accepts connections to published ports."""

    address: str
    mac: str


def shared_floating_ip_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows of the shared floating IP `id`, if this is a gateway host of its router.

    They answer pings, reverse SNAT for replies, and let packets from the floating IP leave. Only the active
    gateway host answers ARP and ND. The DNAT of each published port is in `published.py`.

    A standby serves the packets that reach it, but sends with a MAC of its own. The floating IP's would teach
    physical switches to send it all further ones, even after it has stopped being a gateway host.
    """
    floating = lens.floating(id)
    external = None if floating is None else shared_floating_network(lens, floating)
    if floating is None or external is None:
        return
    mac = mac_number(floating.mac)
    if is_active := is_active_gateway(lens, floating):
        yield from address_responder_flows(external.vni, floating.address, mac)
    source_mac = mac if is_active else mac_number(mac_of(f"{lens.here_is()}/{external.id}"))
    zone = lens.shared_zone(f"router/{floating.router}")
    qos = floating_ip_qos(lens, id)
    yield from shared_address_flows(
        lens, external, floating.address, mac, zone, source_mac=source_mac, qos=qos
    )


def inside_sender_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield a gateway host's flows that SNAT a router's egress to the floating IP `id`.

    They apply if the router passes it without NAT, and also reaches the floating IP's endpoint; for a shared
    floating IP, any network that uses its router's gateway. The source becomes the router's address, or the
    endpoint would reply to the client directly, and bypass the floating IP's NAT.
    """
    floating = lens.floating(id)
    external = None if floating is None else lens.network(floating.network)
    if floating is None or external is None or lens.uplink(external) is None:
        return
    served = () if floating.router is None else lens.served_by(floating.router)
    networks = {interface.network for interface in served} | {floating.port_network or ""}
    yield from hairpin_snat_flows(lens, external, floating.address, networks)


def is_active_gateway(lens: Lens, floating: FloatingAddress) -> bool:
    """Return whether this host is the active gateway host of a shared floating IP's router.

    That host answers ARP and ND for the floating IP. Return False for a floating IP that is not shared.
    """
    router = None if floating.router is None else lens.router(floating.router)
    external = shared_floating_network(lens, floating)
    if router is None or router.gateway is None or external is None:
        return False
    return is_active_gateway_host(lens, router.gateway, external)


def public_address(lens: Lens, publication: Publication, version: int) -> PublicAddress | None:
    """Return the external address of IP `version` at which this host receives a published port's connections.

    The address is the shared floating IP of `publication`, if any, or else this host's SNAT address. Return
    None if there is no such address of `version`, if this host has no uplink to its network, if this is no
    gateway host of the floating IP's router, or if the port is published only at another host.
    """
    if publication.floating is not None:
        floating = lens.floating(publication.floating)
        if floating is None or shared_floating_network(lens, floating) is None:
            return None
        has_version = (":" in floating.address) == (version == 6)
        return PublicAddress(floating.address, floating.mac) if has_version else None
    uplink = local_uplink(lens, publication.network)
    address = None if uplink is None else uplink.exit.address(version)
    if uplink is None or address is None or publication.host not in (None, uplink.exit.host):
        return None
    return PublicAddress(address, uplink.exit.mac)


def shared_floating_network(lens: Lens, floating: FloatingAddress) -> Network | None:
    """Return the external network of a shared floating IP, if this host receives its packets.

    Return None unless the floating IP is shared, and this host is a gateway host of its router and has an
    uplink to that network.
    """
    router = None if floating.router is None else lens.router(floating.router)
    external = lens.network(floating.network)
    if router is None or router.gateway is None or external is None:
        return None
    is_gateway_host = lens.here_is() in router.gateway.hosts and router.gateway.network == external.id
    return external if is_gateway_host and lens.uplink(external) is not None else None
