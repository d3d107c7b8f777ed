"""Flows by which a shared router is the default gateway of the foreign machines in its shared networks.

Foreign machines are outside the cluster, and reached by EVPN. A shared network with such a router is called
stretched.

    BORDER       an ARP or ND request for the gateway, unless the fabric is the gateway --> ANSWER
    BORDER_TO    to the gateway's MAC, for the router's own subnets --> ROUTE, like a local endpoint's packet
                 a reply to this host's own ARP or ND request --> the agent
    NEIGHBOUR    a foreign next hop, learned by BGP, ARP or ND --> L2; an unknown one --> the agent
    EXIT         from the border --> drop
    L2           from an external network, to a foreign machine --> drop
                 from the border, by an uplink to an endpoint of a closed host --> drop
    TRANSPORT    from the border, to a closed host --> drop

The flows in NEIGHBOUR match the shared router, so no other router can send a packet to a foreign machine.

A host is closed to a network's foreign machines if it has no border, or if its neighbours lack that network.
It can't tell their packets from a member's, so the host that routes them has to drop them.
"""

from collections.abc import Iterable, Iterator

from plait.apps.gateway_routes import FROM_OUTSIDE_MAC
from plait.features.border.flows import (
    border_responder_flow,
    foreign_next_hop_flows,
    oversize_flow,
    router_ingress_flows,
)
from plait.features.border.model import Border, ForeignNeighbour
from plait.features.border.priorities import InBorderTo, InEncapsulate, InExit, InL2, InNeighbour, InTransport
from plait.features.border.view import (
    fabric_is_gateway,
    probe_mac,
    shared_network,
    shared_router,
    stretching_routers,
)
from plait.flows.actions import tunnel_to
from plait.flows.address_numbers import mac_number, prefix_match
from plait.flows.flow import Flow, Meter
from plait.flows.matches import ADVERTISEMENT, ARP_REPLY, ETH_TYPES, Fields, to_vtep
from plait.flows.pipeline import Table
from plait.flows.punt import FOREIGN_CLAIMS_METER, FOREIGN_ECHOES_METER, FOREIGN_HOPS_METER, Punt, punt
from plait.flows.registers import FROM_TUNNEL, NETWORK, ROUTER, TUNNEL_PORT
from plait.model.entities import LiveHost
from plait.model.routing.routers import RouterInterface
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import IN_PORT, WHOLE_PACKET, apply, goto, instructions, output
from plait.wire.openflow.oxm import match


def meters(lens: Lens, id: str) -> Iterator[Meter]:
    """Yield the meters that limit the agent's foreign ARP, ND and echoes, and unresolved next hops."""
    if (border := lens.get(Border, "")) is not None and not border.is_of_plane:
        yield from (FOREIGN_CLAIMS_METER, FOREIGN_HOPS_METER, FOREIGN_ECHOES_METER)


def network_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows by which shared routers route for the foreign machines of the shared network `id`.

    Besides the flows of each router interface, they send replies to this host's ARP and ND requests to the
    agent, let a packet from the border return to it, and keep foreign machines and external networks apart.
    """
    router_vnis = {router.id: router.vni for router in stretching_routers(lens, id)}
    if not router_vnis or (shared := shared_network(lens, id)) is None:
        return
    border, vni = shared[0], shared[1].vni
    to_probe_mac = {**NETWORK.is_(vni), "eth_dst": mac_number(probe_mac(lens.here_is(), id))}
    report = apply(punt(Punt.FOREIGN_CLAIM, WHOLE_PACKET, meter=FOREIGN_CLAIMS_METER))
    for reply in (ARP_REPLY, ADVERTISEMENT):
        yield InBorderTo.REPLY_TO_PROBE.flow(match(**to_probe_mac, **reply), report)
    # A packet that is routed between foreign machines of two networks leaves by its input port.
    hairpin = match(in_port=border.ofport, **TUNNEL_PORT.is_(border.ofport))
    yield InEncapsulate.BACK_TO_BORDER.flow(hairpin, apply(output(IN_PORT)))
    # A short static prefix may admit packets that ROUTE then sends to an external network, or to the host.
    yield InExit.FOREIGN_SENDER.flow(match(in_port=border.ofport), b"")
    yield InL2.FROM_OUTSIDE.flow(match(**NETWORK.is_(vni), eth_src=FROM_OUTSIDE_MAC), b"")
    for interface in lens.interfaces_on(id):
        if interface.router in router_vnis:
            yield from _interface_flows(
                lens, border, interface, vni=vni, router_vni=router_vnis[interface.router]
            )


def _interface_flows(
    lens: Lens, border: Border, interface: RouterInterface, *, vni: int, router_vni: int
) -> Iterator[Flow]:
    """Yield the flows by which one router interface is the gateway of the foreign machines in its subnet.

    ARP or ND requests for the interface are answered, unless the EVPN fabric is the gateway. Packets from the
    subnet to the interface's MAC go to ROUTE, or to LOCAL if they are for the router itself. Routed packets
    to an unknown next hop in the network go to the agent, which resolves it.
    """
    routed = {**NETWORK.is_(vni), **ROUTER.is_(router_vni), "eth_type": ETH_TYPES[interface.version]}
    resolve = apply(punt(Punt.FOREIGN_HOP, WHOLE_PACKET, meter=FOREIGN_HOPS_METER))
    yield InNeighbour.UNKNOWN.flow(match(**routed, **FROM_TUNNEL.is_(0)), resolve)
    if not fabric_is_gateway(lens, interface):
        yield border_responder_flow(vni, interface.address, interface.mac, ROUTER.set(router_vni))
    to_gateway = {
        **NETWORK.is_(vni),
        "eth_dst": mac_number(interface.mac),
        **prefix_match(interface.prefix, "src"),
    }
    yield oversize_flow(to_gateway)
    # These packets skip ROUTE, which would send those for a host-routed subnet's gateway to the host.
    to_local = instructions(apply(ROUTER.set(router_vni)), goto(Table.LOCAL))
    for candidate in lens.answers_for(interface.router):
        if (candidate.router, candidate.version) == (interface.router, interface.version):
            yield InBorderTo.ROUTER_ADDRESS.flow(
                match(**to_gateway | prefix_match(candidate.address, "dst")), to_local
            )
    # The tunnel destination is cleared, because the next tunnel may have the other IP version.
    as_local_packet = (
        ROUTER.set(router_vni) + FROM_TUNNEL.set(0) + tunnel_to("::" if ":" in border.vtep else "0.0.0.0")
    )
    yield from router_ingress_flows(lens, interface.router, to_gateway, as_local_packet)


def host_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that keep foreign packets out of the tunnels to the host `id`, if it is closed."""
    border = _routing_border(lens, lens.members("shared routers", ""))
    host = None if border is None or id == lens.here_is() else lens.host(id)
    if border is not None and host is not None:
        for foreign in _closed_to(host, border):
            yield InTransport.CLOSED_HOST.flow(match(**foreign, **to_vtep(host.vtep)), b"")


def physical_endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the same for another host's endpoint on a physical network, which no tunnel leads to."""
    endpoint = lens.endpoint(id)
    network = None if endpoint is None or endpoint.host is None else lens.network(endpoint.network)
    if endpoint is None or network is None or network.physical is None:
        return
    border = _routing_border(lens, (interface.router for interface in lens.interfaces_on(network.id)))
    for foreign in () if border is None else _closed_to(lens.host(endpoint.host or ""), border):
        for mac in {endpoint.mac, *dict(endpoint.macs).values()}:
            to_endpoint = match(**foreign, **NETWORK.is_(network.vni), eth_dst=mac_number(mac))
            yield InL2.CLOSED_HOST.flow(to_endpoint, b"")


def _closed_to(host: LiveHost | None, border: Border) -> list[Fields]:
    """Return the matches of the foreign packets that another host would not accept at its own border.

    A host without a BGP neighbour, a confined host and a host without an agent accept none.
    """
    if host is None or not host.border:
        return [{"in_port": border.ofport}]
    return [{"in_port": border.ofport, "tun_id": vni} for vni in host.unlearned_vnis]


def _routing_border(lens: Lens, routers: Iterable[str]) -> Border | None:
    """Return this host's border, if one of these routers is shared by it."""
    return next((shared[0] for id in routers if (shared := shared_router(lens, id))), None)


def neighbour_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the NEIGHBOUR flows for one foreign next hop that this host has resolved by ARP or ND."""
    if (neighbour := lens.get(ForeignNeighbour, id)) is not None:
        yield from foreign_next_hop_flows(
            lens, neighbour.network, neighbour.address, mac=neighbour.mac, priority=InNeighbour.PROBED
        )
