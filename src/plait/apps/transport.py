"""A network's transport between hosts: its tunnel, its VNI, and its MTU.

L2 --tun_dst set--> TRANSPORT: tun_id, tunnel port, larger than the MTU? --> ENCAPSULATE: out, or drop
tunnel port, tun_id --> CLASSIFY: the network, FROM_TUNNEL --> L2; of an external network --> EXIT

TRANSPORT takes the tunnel port at this host's own UDP port. Hosts that have another one are exceptions in
ENCAPSULATE, by their address: so they cost a flow each, and where all have the same port there are none.

BFD between hosts. Its packets pass flows, so a host is alive only while its switch has flows.

CLASSIFY    from the port that a session goes by --> a tunnel to that host, with VNI 0, which no network has
            from a tunnel, with VNI 0 --> PEERS
PEERS       from that host --> its session

The flows of PEERS are the last that a switch gets (`reconcile/switch.py`). Until then the host is dead to the
others, even if other programs answer there already.

A gateway host whose uplinks have no carrier counts as dead, too.

Probes of tunnels, by `plait doctor` and by other hosts' agents.

CLASSIFY    from a tunnel, with VNI 0, which no network has, and to the probes' MAC --> the agent
            the same to the echoes' MAC --> back to the sender, to the probes' MAC: so it can't return again
"""

from collections.abc import Iterator

from plait.flows.actions import LARGEST_MTU_BYTES, check_mtu, tunnel_to
from plait.flows.flow import Flow
from plait.flows.matches import IP_TYPES, from_vtep, to_vtep, version_of
from plait.flows.pipeline import Table
from plait.flows.punt import UNDERLAY, Punt, punt
from plait.flows.registers import FROM_TUNNEL, NETWORK, OVERSIZE, TUNNEL_PORT
from plait.flows.tables.admission import ClassifyTable, PeersTable
from plait.flows.tables.output import EncapsulateTable, TransportTable
from plait.model.entities import Network, Transport
from plait.model.tunnels import OFFLOADS
from plait.model.view.lens import Lens
from plait.wire.internet import ETHERNET_HEADER_BYTES, PROTO_TCP
from plait.wire.openflow.actions import IN_PORT, apply, goto, instructions, move, output, set_field
from plait.wire.openflow.oxm import match
from plait.wire.tunnel_probe import ECHO_MAC, MAC, MIN_BYTES

_TO_AGENT = apply(NETWORK.set(UNDERLAY), punt(Punt.TUNNEL_PROBE, ETHERNET_HEADER_BYTES + MIN_BYTES))
_TO_SENDER = {4: move("tun_src", "tun_dst", 32), 6: move("tun_ipv6_src", "tun_ipv6_dst", 128)}


def network_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """In from tunnels and out to them, for one network of this host."""
    network = lens.network(id)
    if network is None:
        return
    tunnel = lens.tunnel(network.transport)
    if tunnel is None:
        return
    for each in lens.tunnels_in(network.transport):
        yield ClassifyTable.TUNNEL.flow(match(in_port=each, tun_id=network.vni), arrival(network))
    yield from into_tunnel(lens, network, tunnel)


def arrival(network: Network) -> bytes:
    """Return the instructions for a network's packets from a tunnel."""
    return instructions(
        apply(NETWORK.set(network.vni), FROM_TUNNEL.set(1)),
        goto(Table.L2) if network.physical is None else goto(Table.EXIT),
    )


def host_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows to a host whose tunnels use other UDP ports than this one's, or have moved."""
    living = lens.host(id)
    if living is None or id == lens.here_is():
        return
    for transport in living.transports:
        own, there = lens.tunnel(transport), lens.tunnel_to(living, transport)
        if own is not None and own != there:
            to_host = match(**TUNNEL_PORT.is_(own), **to_vtep(living.vtep))
            yield EncapsulateTable.OTHER_UDP_PORT.flow(
                to_host, b"" if there is None else apply(output(there))
            )
        if own is not None and there is not None and living.encryption and living.other_vtep:
            # Connections of published ports remember the plain address of a host that is in the mesh now.
            to_former = match(**TUNNEL_PORT.is_(own), **to_vtep(living.other_vtep))
            yield EncapsulateTable.FORMER_VTEP.flow(to_former, apply(tunnel_to(living.vtep), output(there)))


def into_tunnel(lens: Lens, network: Network, tunnel: int) -> Iterator[Flow]:
    """Yield the flows for packets that leave this host in `network`."""
    mtu_bytes = lens.tunnel_mtu_bytes(network)
    if mtu_bytes is None:
        return

    def sent(fits: bytes) -> bytes:
        chosen = apply(set_field("tun_id", network.vni), TUNNEL_PORT.set(tunnel), fits)
        return instructions(chosen, goto(Table.ENCAPSULATE))

    inside = NETWORK.is_(network.vni)
    yield TransportTable.TUNNEL.flow(match(**inside), sent(check_mtu(min(mtu_bytes, LARGEST_MTU_BYTES))))
    here = lens.here()
    # Endpoints of other networks may have a larger MTU than the tunnel.
    if here is not None and OFFLOADS in here.abilities and network.physical is None and not network.is_direct:
        # tc takes no flow that may hand a packet to the agent. TCP's ends agree on a size that fits both.
        for eth_type in IP_TYPES:
            tcp = match(**inside, eth_type=eth_type, ip_proto=PROTO_TCP)
            yield TransportTable.OFFLOADED_TCP.flow(tcp, sent(OVERSIZE.set(0)))


def bfd_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """For all hosts that this one watches."""
    tunnels: set[int] = set()
    for host, _, way in lens.peer_ports():
        living = lens.host(host)
        if living is None:
            continue
        ways = ((each, lens.tunnel_to(living, each)) for each in Transport if each in living.transports)
        transport, tunnel = next((known for known in ways if known[1] is not None), (None, None))
        if transport is None or tunnel is None:
            continue
        tunnels.update(lens.tunnels_in(transport))
        there = way_to(living.vtep, tunnel)
        yield ClassifyTable.BFD_OUT.flow(match(in_port=way), apply(there))
        for vtep in living.vteps:
            yield PeersTable.BFD.flow(match(**from_vtep(vtep)), apply(output(way)))
    for tunnel in sorted(tunnels):
        yield ClassifyTable.BFD_IN.flow(match(in_port=tunnel, tun_id=0), goto(Table.PEERS))


def probe_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Two flows for each port into tunnels.

    Echoes read the sender's address only in the IP versions of this host's own addresses. The kernel's
    datapath refuses a flow that reads both, and logs each packet: "Mixed IPv4 and IPv6 tunnel attributes".
    """
    here = lens.here()
    versions = _TO_SENDER if here is None else sorted({version_of(each) for each in here.vteps})
    back = apply(*(_TO_SENDER[each] for each in versions), set_field("eth_dst", MAC), output(IN_PORT))
    for transport in Transport:
        for tunnel in lens.tunnels_in(transport):
            yield ClassifyTable.TUNNEL_PROBE.flow(match(in_port=tunnel, tun_id=0, eth_dst=MAC), _TO_AGENT)
            yield ClassifyTable.TUNNEL_ECHO.flow(match(in_port=tunnel, tun_id=0, eth_dst=ECHO_MAC), back)


def way_to(vtep: str, tunnel: int) -> bytes:
    """Return the actions that send a probe or a BFD packet to another host."""
    return tunnel_to(vtep) + set_field("tun_id", 0) + output(tunnel)
