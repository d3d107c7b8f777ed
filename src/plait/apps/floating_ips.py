"""A floating IP, on its endpoint's host: an external address of this endpoint alone, in both directions.

One that stands for an address that several ports share is at the endpoint that has that now.

RESOLVE    ARP or ND --> ANSWER, with a MAC of its own, so that it is the same wherever the endpoint is
ENTER      to it --> ENTER_FIT: the endpoint's own address, in its own zone
EXIT_NEW   a new connection of the endpoint's --> from it, in the same zone --> LEAVE

If that host has no working uplink, gateway hosts answer and pass the packets on (`floating_relay.py`).

A floating IP whose ports are forwarded to several endpoints: the router's gateway hosts have it.

On each gateway host       as a host's SNAT address (`snat.py`); its ports are forwarded (`published.py`)
On the first that lives    RESOLVE: ARP or ND for it --> ANSWER

So another host takes over when that one is gone, as with the router's own addresses (`gateway_hosts.py`).

The outside may route a floating IP to its router's address, as a BGP speaker announces it.

ENTER      at the router's MAC, on the first gateway host that lives --> ENTER with the floating IP's MAC, or
           out again to the host that has it; the answers leave there
"""

from collections.abc import Iterator
from typing import NamedTuple

from plait.apps import nat_exceptions
from plait.apps.egress import outside
from plait.apps.external import from_beside, hairpin_flow
from plait.apps.floating_relay import RELAYED_MAC, is_first_relay, relayed_here, relaying_routers
from plait.apps.gateway_hosts import hairpin, is_active_gateway_host
from plait.apps.ingress import IngressTarget, delivered, entered, gateways_on, going_into, inside
from plait.apps.qos import through
from plait.apps.router_rules import CAME_BACK_IN
from plait.apps.snat import answered, leaving, shared
from plait.flows.address_numbers import mac_number, packed, prefix_match
from plait.flows.flow import Flow
from plait.flows.matches import NEW
from plait.flows.pipeline import Table
from plait.flows.registers import NETWORK, ROUTER
from plait.flows.tables.dnat import EnterFitTable, EnterTable
from plait.flows.tables.snat import ExitNewTable, LeaveTable
from plait.flows.zones import nat_zone
from plait.model.entities import Network
from plait.model.external import FloatingAddress, Publication
from plait.model.qos import TrafficDirection
from plait.model.routers import Router
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import apply, ct, goto, instructions, nat, output, resubmit, set_field
from plait.wire.openflow.oxm import match


class FloatingHere(NamedTuple):
    """A floating IP of an endpoint of this host."""

    floating: FloatingAddress
    external: Network
    inside: str
    """The endpoint's own address."""
    to: IngressTarget
    relayed_by: list[Router]
    """The routers whose gateway hosts relay it; none if it uses this host's uplink."""


def floating_here(lens: Lens, id: str) -> FloatingHere | None:
    """Return None while its endpoint is not here, or its network has no egress."""
    floating = lens.floating(id)
    if floating is None or floating.port_network is None or floating.inside is None:
        return None
    external, endpoint = lens.network(floating.network), lens.holder(floating.port_network, floating.inside)
    if external is None or endpoint is None:
        return None
    to = inside(lens, endpoint, floating.inside, external)
    routers = relaying_routers(lens, floating, external)
    if to is None or (lens.uplink(external) is None and not routers):
        return None
    return FloatingHere(floating, external, floating.inside, to, routers)


def is_answered_here(lens: Lens, floating: FloatingAddress) -> bool:
    """Return whether this host answers ARP or ND for a floating IP."""
    if (here := floating_here(lens, floating.id)) is not None:
        return not here.relayed_by
    relayed = relayed_here(lens, floating.id)
    return is_active_gateway(lens, floating) if relayed is None else is_first_relay(lens, relayed)


def _is_routed(lens: Lens, to: IngressTarget, address: str) -> bool:
    """Whether the outside reaches an endpoint at its own address, too (`snat.py`)."""
    gateways = gateways_on(lens, to.network.id)
    return ":" in address and any(each.gateway.is_routed(address) for each in gateways)


def floating_ip_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows of a floating IP, if it belongs to an endpoint of this host."""
    here = floating_here(lens, id)
    if here is None:
        return
    floating, external, own, to, relayed_by = here
    mac = mac_number(floating.mac)
    of_network, zone = NETWORK.is_(external.vni), nat_zone(to.ofport)
    if not relayed_by:
        yield from answered(external.vni, floating.address, mac)
    yield hairpin_flow(external, prefix_match(floating.address, "dst"), mac)
    yield from from_beside(lens, external, prefix_match(floating.address, "dst"), mac)
    receiver = {"eth_dst": mac, **prefix_match(floating.address, "dst")}
    yield EnterTable.FLOATING_IP.flow(match(**of_network, **receiver), entered(lens, to.network))
    yield from nat_exceptions.mtu_entering({**of_network, **receiver}, zone, going_into(lens, to.network))
    there = nat("dst", first=packed(own))
    of_inside = NETWORK.is_(to.network.vni)
    way_in = through(lens, id, TrafficDirection.INGRESS) + delivered(to, there)
    yield EnterFitTable.FLOATING_IP.flow(match(**of_inside, **receiver), way_in)
    if _is_routed(lens, to, own):
        # Track connections to its own address, or their answers would be translated as new connections.
        to_own = match(**of_inside, **prefix_match(own, "dst"))
        yield EnterFitTable.ROUTED_WITH_FLOATING_IP.flow(to_own, delivered(to, b""))
    port = {**of_network, "in_port": to.ofport}
    new = match(**port, **prefix_match(own, "src"), **NEW)
    as_floating = ct(nat("src", first=packed(floating.address)), commit=True, zone=zone, table=Table.LEAVE)
    yield ExitNewTable.FLOATING_NEW.flow(new, apply(as_floating))
    sender = {**port, **prefix_match(floating.address, "src")}
    yield ExitNewTable.FLOATING_ESTABLISHED.flow(match(**sender), goto(Table.LEAVE))
    limit = through(lens, id, TrafficDirection.EGRESS)
    if not relayed_by:
        yield leaving(sender, mac, bounded=limit)
    for router in relayed_by:
        to_relay = apply(ROUTER.set(router.vni), set_field("eth_src", mac), set_field("eth_dst", RELAYED_MAC))
        # The first router also takes the packets of those that have no relay.
        is_first = router is relayed_by[0]
        priority = LeaveTable.TO_RELAY if is_first else LeaveTable.TO_RELAY_OF_ROUTER
        routed = {} if is_first else ROUTER.is_(router.vni)
        onward = instructions(limit, to_relay, goto(Table.OUTSIDE))
        yield priority.flow(match(**sender, **routed), onward)


def via_router_mac_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows of a gateway host for packets to a floating IP that were sent to its router's MAC."""
    floating = lens.floating(id)
    external = None if floating is None else lens.network(floating.network)
    if floating is None or external is None or (uplink := lens.uplink(external)) is None:
        return
    holder = None if floating.router is None else lens.router(floating.router)
    of_port = () if floating.port_network is None else gateways_on(lens, floating.port_network)
    for gateway in {each.gateway for each in of_port} if holder is None else filter(None, [holder.gateway]):
        if gateway.mac is None or gateway.network != external.id or lens.here_is() not in gateway.hosts:
            continue
        mac, to_floating = mac_number(gateway.mac), set_field("eth_dst", mac_number(floating.mac))
        routed = match(**NETWORK.is_(external.vni), eth_dst=mac, **prefix_match(floating.address, "dst"))
        if holder is not None or floating_here(lens, id) or relayed_here(lens, id):
            yield EnterTable.FLOATING_BY_ROUTER.flow(routed, apply(to_floating, resubmit(Table.ENTER)))
        elif is_active_gateway_host(lens, gateway, external):
            back_out = set_field("eth_src", mac) + set_field("in_port", CAME_BACK_IN) + output(uplink)
            yield EnterTable.FLOATING_BY_ROUTER.flow(routed, apply(to_floating, back_out))


class PublicAddress(NamedTuple):
    """An address outside, and its MAC, of which ports may be published at this host."""

    address: str
    mac: str


def shared_floating_ip_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows of a floating IP, if this is a gateway host of its router."""
    floating = lens.floating(id)
    external = None if floating is None else external_of(lens, floating)
    if floating is None or external is None:
        return
    mac = mac_number(floating.mac)
    if is_active_gateway(lens, floating):
        yield from answered(external.vni, floating.address, mac)
    zone = lens.shared_zone(f"router/{floating.router}")
    yield from shared(lens, external, floating.address, mac, zone)


def inside_sender_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield a gateway host's flows to a floating IP, for senders behind a router without SNAT."""
    floating = lens.floating(id)
    external = None if floating is None else lens.network(floating.network)
    if floating is None or external is None or lens.uplink(external) is None:
        return
    behind = () if floating.router is None else lens.served_by(floating.router)
    networks = {each.network for each in behind} | {floating.port_network or ""}
    yield from hairpin(lens, external, floating.address, networks)


def is_active_gateway(lens: Lens, floating: FloatingAddress) -> bool:
    """Whether this is the first of the router's gateway hosts that lives."""
    router = None if floating.router is None else lens.router(floating.router)
    external = external_of(lens, floating)
    if router is None or router.gateway is None or external is None:
        return False
    return is_active_gateway_host(lens, router.gateway, external)


def public_address(lens: Lens, publication: Publication, version: int) -> PublicAddress | None:
    """Return the address of a family at which this host publishes a port; None: it does not."""
    if publication.floating is not None:
        floating = lens.floating(publication.floating)
        if floating is None or external_of(lens, floating) is None:
            return None
        is_alike = (":" in floating.address) == (version == 6)
        return PublicAddress(floating.address, floating.mac) if is_alike else None
    here = outside(lens, publication.network)
    address = None if here is None else here.exit.address(version)
    if here is None or address is None or publication.host not in (None, here.exit.host):
        return None
    return PublicAddress(address, here.exit.mac)


def external_of(lens: Lens, floating: FloatingAddress) -> Network | None:
    """Its network, if this is a gateway host of its router with an uplink there."""
    router = None if floating.router is None else lens.router(floating.router)
    external = lens.network(floating.network)
    if router is None or router.gateway is None or external is None:
        return None
    is_here = lens.here_is() in router.gateway.hosts and router.gateway.network == external.id
    return external if is_here and lens.uplink(external) is not None else None
