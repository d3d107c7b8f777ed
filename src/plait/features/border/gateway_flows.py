"""A shared router as the gateway of the foreign machines in its shared networks.

    BORDER       ARP or ND for the gateway, if the fabric has none --> ANSWER
    BORDER_TO    to the gateway's MAC, for the router's own subnets --> ROUTE, as if it began on this host
                 a reply to this host's probe --> the agent
    NEIGHBOUR    a foreign address, by BGP or by a probe --> L2; an unknown one --> the agent
    EXIT         from the border --> drop

The flows in NEIGHBOUR match the router, so no other one brings a foreign machine any packet.
"""

from collections.abc import Iterator

from plait.features.border.flows import answer, into_router, next_hops, too_big
from plait.features.border.model import Border, ForeignNeighbour
from plait.features.border.priorities import InBorderTo, InEncapsulate, InExit, InNeighbour
from plait.features.border.view import fabric_is_gateway, probe_mac, shared_network, stretching_routers
from plait.flows.actions import tunnel_to
from plait.flows.address_numbers import mac_number, prefix_match
from plait.flows.flow import Flow, Meter
from plait.flows.matches import ADVERTISEMENT, ETH_TYPES, REPLY
from plait.flows.pipeline import Table
from plait.flows.punt import FOREIGN_CLAIMS_METER, FOREIGN_HOPS_METER, Punt, punt
from plait.flows.registers import FROM_TUNNEL, NETWORK, ROUTER, TUNNEL_PORT
from plait.model.routers import RouterInterface
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import IN_PORT, WHOLE_PACKET, apply, goto, instructions, output
from plait.wire.openflow.oxm import match


def meters(lens: Lens, id: str) -> Iterator[Meter]:
    """Yield the meters of the border's packets for the agent."""
    if (border := lens.get(Border, "")) is not None and not border.is_of_plane:
        yield from (FOREIGN_CLAIMS_METER, FOREIGN_HOPS_METER)


def network_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows between a stretched network's foreign machines and its shared routers."""
    routers = {router.id: router.vni for router in stretching_routers(lens, id)}
    if not routers or (shared := shared_network(lens, id)) is None:
        return
    border, vni = shared[0], shared[1].vni
    to_prober = {**NETWORK.is_(vni), "eth_dst": mac_number(probe_mac(lens.here_is(), id))}
    answered = apply(punt(Punt.FOREIGN_CLAIM, WHOLE_PACKET, meter=FOREIGN_CLAIMS_METER))
    for reply in (REPLY, ADVERTISEMENT):
        yield InBorderTo.REPLY_TO_PROBE.flow(match(**to_prober, **reply), answered)
    # Between foreign machines in two networks, a packet leaves by the port that it came from.
    returning = match(in_port=border.ofport, **TUNNEL_PORT.is_(border.ofport))
    yield InEncapsulate.BACK_TO_BORDER.flow(returning, apply(output(IN_PORT)))
    # A wide static route admits packets that ROUTE then sends to an external network, or to the host.
    yield InExit.FOREIGN_SENDER.flow(match(in_port=border.ofport), b"")
    for interface in lens.interfaces_on(id):
        if interface.router in routers:
            yield from _gateway(lens, border, interface, vni=vni, router=routers[interface.router])


def _gateway(
    lens: Lens, border: Border, interface: RouterInterface, *, vni: int, router: int
) -> Iterator[Flow]:
    routed = {**NETWORK.is_(vni), **ROUTER.is_(router), "eth_type": ETH_TYPES[interface.version]}
    resolve = apply(punt(Punt.FOREIGN_HOP, WHOLE_PACKET, meter=FOREIGN_HOPS_METER))
    yield InNeighbour.UNKNOWN.flow(match(**routed, **FROM_TUNNEL.is_(0)), resolve)
    if not fabric_is_gateway(lens, interface):
        yield answer(vni, interface.address, interface.mac, ROUTER.set(router))
    sent = {**NETWORK.is_(vni), "eth_dst": mac_number(interface.mac), **prefix_match(interface.prefix, "src")}
    yield too_big(sent)
    # Not by ROUTE, which gives the host the packets for the gateway of a subnet that it routes.
    answered = instructions(apply(ROUTER.set(router)), goto(Table.LOCAL))
    for own in lens.answers_for(interface.router):
        if (own.router, own.version) == (interface.router, interface.version):
            yield InBorderTo.ROUTER_ADDRESS.flow(match(**sent | prefix_match(own.address, "dst")), answered)
    # The next tunnel may have the other IP version.
    as_local = ROUTER.set(router) + FROM_TUNNEL.set(0) + tunnel_to("::" if ":" in border.vtep else "0.0.0.0")
    yield from into_router(lens, interface.router, sent, as_local)


def neighbour_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows to an address that this host has resolved."""
    if (known := lens.get(ForeignNeighbour, id)) is not None:
        yield from next_hops(lens, known.network, known.address, mac=known.mac, priority=InNeighbour.PROBED)
