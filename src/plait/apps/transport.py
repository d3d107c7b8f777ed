"""A network's transport between hosts: its tunnel, its VNI, and its MTU.

L2 --tun_dst set--> TRANSPORT: tun_id, tunnel port, larger than the MTU? --> ENCAPSULATE: out, or drop
tunnel port, tun_id --> CLASSIFY: the network, FROM_TUNNEL --> L2; of an external network --> EXIT

TRANSPORT takes the tunnel port at this host's own UDP port. Hosts that have another one are exceptions in
ENCAPSULATE, by their address: so they cost a flow each, and where all have the same port there are none.
"""

from collections.abc import Iterator

from plait.flows.actions import LARGEST_MTU_BYTES, check_mtu, tunnel_to
from plait.flows.flow import Flow, flow
from plait.flows.matches import to_vtep
from plait.flows.pipeline import Table
from plait.flows.registers import FROM_TUNNEL, NETWORK, TUNNEL_PORT
from plait.model.entities import Network
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import apply, goto, instructions, output, set_field
from plait.wire.openflow.oxm import match

_TO_L2 = goto(Table.L2)
_TO_EXIT = goto(Table.EXIT)
_TO_ENCAPSULATE = goto(Table.ENCAPSULATE)


def network(lens: Lens, id: str) -> Iterator[Flow]:
    """In from tunnels and out to them, for one network of this host."""
    network = lens.network(id)
    if network is None:
        return
    tunnel = lens.tunnel(network.transport)
    if tunnel is None:
        return
    arrived = instructions(
        apply(NETWORK.set(network.vni), FROM_TUNNEL.set(1)),
        _TO_L2 if network.physical is None else _TO_EXIT,
    )
    for each in lens.tunnels_in(network.transport):
        yield flow(Table.CLASSIFY, 100, match(in_port=each, tun_id=network.vni), arrived)
    yield from into_tunnel(lens, network, tunnel)


def host(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows to a host whose tunnels use other UDP ports than this one's, or have moved."""
    living = lens.host(id)
    if living is None or id == lens.here_is():
        return
    for transport in living.transports:
        own, there = lens.tunnel(transport), lens.tunnel_to(living, transport)
        if own is not None and own != there:
            to_host = match(**TUNNEL_PORT.is_(own), **to_vtep(living.vtep))
            yield flow(Table.ENCAPSULATE, 50, to_host, b"" if there is None else apply(output(there)))
        if own is not None and there is not None and living.encryption and living.other_vtep:
            # Connections of published ports remember the plain address of a host that is in the mesh now.
            to_former = match(**TUNNEL_PORT.is_(own), **to_vtep(living.other_vtep))
            yield flow(Table.ENCAPSULATE, 50, to_former, apply(tunnel_to(living.vtep), output(there)))


def into_tunnel(lens: Lens, network: Network, tunnel: int) -> Iterator[Flow]:
    """Yield the flow for packets that leave this host in `network`."""
    mtu_bytes = lens.tunnel_mtu_bytes(network)
    if mtu_bytes is None:
        return
    fits = check_mtu(min(mtu_bytes, LARGEST_MTU_BYTES))
    sent = apply(set_field("tun_id", network.vni), TUNNEL_PORT.set(tunnel), fits)
    yield flow(Table.TRANSPORT, 100, match(**NETWORK.is_(network.vni)), instructions(sent, _TO_ENCAPSULATE))
