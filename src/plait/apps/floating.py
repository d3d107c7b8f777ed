"""A floating IP, on its endpoint's host: an external address of this endpoint alone, in both directions.

One that stands for an address that several ports share is at the endpoint that has that now.

RESOLVE    ARP or ND --> ANSWER, with a MAC of its own, so that it is the same wherever the endpoint is
ENTER      to it --> ENTER_FIT: the endpoint's own address, in its own zone
EXIT_NEW   a new connection of the endpoint's --> from it, in the same zone --> LEAVE
"""

from collections.abc import Iterator
from typing import NamedTuple

from plait.apps import icmp_mtu
from plait.apps.entering import Inside, delivered, entered, going_into, inside
from plait.apps.exit import answered, leaving
from plait.apps.external import from_beside, here_too
from plait.apps.qos import through
from plait.flows.address_numbers import mac_number, packed, prefix_match
from plait.flows.flow import Flow, flow
from plait.flows.matches import NEW
from plait.flows.pipeline import Table
from plait.flows.registers import NETWORK
from plait.flows.zones import nat_zone
from plait.model.entities import Network
from plait.model.external import FloatingAddress, V6Way
from plait.model.qos import Way
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import apply, ct, goto, nat
from plait.wire.openflow.oxm import match


class FloatingHere(NamedTuple):
    """A floating IP of an endpoint of this host."""

    floating: FloatingAddress
    external: Network
    inside: str
    """The endpoint's own address."""
    to: Inside


def floating_here(lens: Lens, id: str) -> FloatingHere | None:
    """Return None while its endpoint is not here, or its network has no egress."""
    floating = lens.floating(id)
    if floating is None or floating.port_network is None or floating.inside is None:
        return None
    external, endpoint = lens.network(floating.network), lens.holder(floating.port_network, floating.inside)
    if external is None or lens.uplink(external) is None:
        return None
    to = None if endpoint is None else inside(lens, endpoint, floating.inside, external)
    return None if to is None else FloatingHere(floating, external, floating.inside, to)


def _is_routed(lens: Lens, to: Inside, address: str) -> bool:
    """Whether the outside reaches an endpoint at its own address, too (`leaving.py`)."""
    routers = filter(None, (lens.router(each.router) for each in lens.interfaces_on(to.network.id)))
    return ":" in address and any(
        each.gateway and each.gateway.v6_way(address) is V6Way.ROUTED for each in routers
    )


def floating(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows of a floating IP, if it belongs to an endpoint of this host."""
    here = floating_here(lens, id)
    if here is None:
        return
    floating, external, own, to = here
    mac = mac_number(floating.mac)
    of_network, zone = NETWORK.is_(external.vni), nat_zone(to.ofport)
    yield from answered(external.vni, floating.address, mac)
    yield here_too(external, prefix_match(floating.address, "dst"), mac)
    yield from from_beside(lens, external, prefix_match(floating.address, "dst"), mac)
    receiver = {"eth_dst": mac, **prefix_match(floating.address, "dst")}
    yield flow(Table.ENTER, 200, match(**of_network, **receiver), entered(lens, to.network))
    yield from icmp_mtu.entering({**of_network, **receiver}, zone, going_into(lens, to.network))
    there = nat("dst", first=packed(own))
    of_inside = NETWORK.is_(to.network.vni)
    way_in = through(lens, id, Way.INGRESS) + delivered(to, there)
    yield flow(Table.ENTER_FIT, 200, match(**of_inside, **receiver), way_in)
    if _is_routed(lens, to, own):
        # Track connections to its own address, or their answers would be translated as new connections.
        to_own = match(**of_inside, **prefix_match(own, "dst"))
        yield flow(Table.ENTER_FIT, 105, to_own, delivered(to, b""))
    port = {**of_network, "in_port": to.ofport}
    new = match(**port, **prefix_match(own, "src"), **NEW)
    as_floating = ct(nat("src", first=packed(floating.address)), commit=True, zone=zone, table=Table.LEAVE)
    yield flow(Table.EXIT_NEW, 120, new, apply(as_floating))
    sender = {**port, **prefix_match(floating.address, "src")}
    yield flow(Table.EXIT_NEW, 200, match(**sender), goto(Table.LEAVE))
    yield leaving(sender, mac, bounded=through(lens, id, Way.EGRESS))
