"""Tunnels between hosts: encapsulation and decapsulation of a network's packets, BFD, and tunnel probes.

A network's transport consists of its tunnel type, its VNI and its MTU.

    L2 --tun_dst set--> TRANSPORT: set tun_id and tunnel port, check the MTU --> ENCAPSULATE: output or drop
    tunnel port, tun_id --> CLASSIFY: set NETWORK and FROM_TUNNEL --> L2; for an external network --> EXIT

Hosts may receive tunnels at different UDP ports. TRANSPORT selects the switch's tunnel port for this host's
own UDP port, and ENCAPSULATE overrides that, by VTEP, for each host that uses another. So each such host
costs one flow, and a cluster with a single UDP port needs none.

BFD between hosts uses VNI 0, which no network has. Its packets pass through the pipeline, so a host counts as
alive only while its switch has flows.

    CLASSIFY   from the port of a BFD session --> the tunnel to the session's peer, with VNI 0
               from a tunnel, with VNI 0 --> PEERS
    PEERS      from a peer's VTEP --> the port of the session with that peer

A switch gets the flows of PEERS last (`reconcile/switch.py`). Until then its host receives no BFD, so the
other hosts consider that host dead, even if its other programs already respond. They also consider a gateway
host dead while its uplinks have no carrier.

Tunnel probes test connectivity. `plait doctor` and the agents of other hosts send them, also with VNI 0. Two
reserved destination MACs select whether the agent answers a probe, or the switch echoes it.

    CLASSIFY   from a tunnel, to the probes' MAC --> the agent
               from a tunnel, to the echoes' MAC --> back to the sender, to the probes' MAC, so it can't loop
"""

from collections.abc import Iterator

from plait.flows.actions import LARGEST_MTU_BYTES, TO_TUNNEL_SENDER, check_mtu, tunnel_to
from plait.flows.flow import Flow
from plait.flows.matches import IP_TYPES, from_vtep, to_vtep, version_of
from plait.flows.pipeline import Table
from plait.flows.punt import UNDERLAY, Punt, punt
from plait.flows.registers import FROM_TUNNEL, NETWORK, OVERSIZE, TUNNEL_PORT
from plait.flows.tables.admission import ClassifyTable, PeersTable
from plait.flows.tables.output import EncapsulateTable, TransportTable
from plait.model.entities import Network, Transport
from plait.model.underlay.tunnels import OFFLOADS
from plait.model.view.lens import Lens
from plait.wire.internet import ETHERNET_HEADER_BYTES, PROTO_TCP
from plait.wire.openflow.actions import IN_PORT, apply, goto, instructions, output, set_field
from plait.wire.openflow.oxm import match
from plait.wire.tunnel_probe import ECHO_MAC, MAC, MIN_BYTES

_TO_AGENT = apply(NETWORK.set(UNDERLAY), punt(Punt.TUNNEL_PROBE, ETHERNET_HEADER_BYTES + MIN_BYTES))


def network_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that carry the packets of the network `id` through tunnels, from and to other hosts.

    They exist if the switch has a tunnel port of the network's tunnel type. Packets from such a port with the
    network's VNI get `tunnel_ingress_instructions`. Packets to other hosts pass `tunnel_egress_flows`.
    """
    network = lens.network(id)
    if network is None:
        return
    tunnel = lens.tunnel(network.transport)
    if tunnel is None:
        return
    for in_port in lens.tunnels_in(network.transport):
        yield ClassifyTable.TUNNEL.flow(
            match(in_port=in_port, tun_id=network.vni), tunnel_ingress_instructions(network)
        )
    yield from tunnel_egress_flows(lens, network, tunnel)


def tunnel_ingress_instructions(network: Network) -> bytes:
    """Return the instructions that accept a tunnelled packet into `network`.

    They load NETWORK, and set FROM_TUNNEL so that the packet can't enter a tunnel again. It continues in L2,
    or in EXIT if `network` is any physical network.
    """
    return instructions(
        apply(NETWORK.set(network.vni), FROM_TUNNEL.set(1)),
        goto(Table.L2) if network.physical is None else goto(Table.EXIT),
    )


def host_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows for tunnelled packets to the host `id`, if it has another UDP port or a former VTEP.

    If that host's tunnel UDP port differs from this host's, packets leave by the tunnel port for that UDP
    port, or are dropped if the switch has none. If that host has joined the WireGuard mesh, packets to its
    former, unencrypted VTEP are redirected to its WireGuard address.
    """
    host = lens.host(id)
    if host is None or id == lens.here_is():
        return
    for transport in host.transports:
        default_port, host_port = lens.tunnel(transport), lens.tunnel_to(host, transport)
        if default_port is not None and default_port != host_port:
            to_host = match(**TUNNEL_PORT.is_(default_port), **to_vtep(host.vtep))
            yield EncapsulateTable.OTHER_UDP_PORT.flow(
                to_host, b"" if host_port is None else apply(output(host_port))
            )
        if default_port is not None and host_port is not None and host.encryption and host.other_vtep:
            # Connections of published ports still have the VTEP that the host had before it joined the mesh.
            to_former_vtep = match(**TUNNEL_PORT.is_(default_port), **to_vtep(host.other_vtep))
            yield EncapsulateTable.FORMER_VTEP.flow(
                to_former_vtep, apply(tunnel_to(host.vtep), output(host_port))
            )


def tunnel_egress_flows(lens: Lens, network: Network, tunnel: int) -> Iterator[Flow]:
    """Yield the flows in TRANSPORT that prepare a network's packets for output to other hosts.

    They set the VNI, and store the OpenFlow port `tunnel` in TUNNEL_PORT. They flag a packet as OVERSIZE if
    it exceeds the network's MTU, or the size that the tunnels of all live hosts carry. The next table,
    ENCAPSULATE, outputs the unflagged ones. With hardware offload, TCP packets skip the size check, except in
    physical and direct networks.
    """
    mtu_bytes = lens.tunnel_mtu_bytes(network)
    if mtu_bytes is None:
        return

    def encapsulate(size_check: bytes) -> bytes:
        tunnel_actions = apply(set_field("tun_id", network.vni), TUNNEL_PORT.set(tunnel), size_check)
        return instructions(tunnel_actions, goto(Table.ENCAPSULATE))

    in_network = NETWORK.is_(network.vni)
    yield TransportTable.TUNNEL.flow(
        match(**in_network), encapsulate(check_mtu(min(mtu_bytes, LARGEST_MTU_BYTES)))
    )
    local_host = lens.here()
    # Physical and direct networks keep the size check: their endpoints' MTU may exceed the tunnel's.
    if (
        local_host is not None
        and OFFLOADS in local_host.abilities
        and network.physical is None
        and not network.is_direct
    ):
        # tc can't offload a flow that may send a packet to the agent. TCP negotiates an MSS that fits.
        for eth_type in IP_TYPES:
            tcp = match(**in_network, eth_type=eth_type, ip_proto=PROTO_TCP)
            yield TransportTable.OFFLOADED_TCP.flow(tcp, encapsulate(OVERSIZE.set(0)))


def bfd_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that tunnel BFD packets between this host and the hosts that it monitors.

    Each BFD session has its own local switch port. Packets from that port are tunnelled to the peer with VNI
    0, by the first tunnel type that the peer supports and for which this switch has a tunnel port. Tunnelled
    packets with VNI 0 from one of the peer's VTEPs are output to the session's port.
    """
    tunnels: set[int] = set()
    for name, _, session_port in lens.peer_ports():
        peer = lens.host(name)
        if peer is None:
            continue
        candidates = (
            (transport, lens.tunnel_to(peer, transport))
            for transport in Transport
            if transport in peer.transports
        )
        transport, tunnel = next(
            (candidate for candidate in candidates if candidate[1] is not None), (None, None)
        )
        if transport is None or tunnel is None:
            continue
        tunnels.update(lens.tunnels_in(transport))
        to_peer = control_tunnel_actions(peer.vtep, tunnel)
        yield ClassifyTable.BFD_OUT.flow(match(in_port=session_port), apply(to_peer))
        for vtep in peer.vteps:
            yield PeersTable.BFD.flow(match(**from_vtep(vtep)), apply(output(session_port)))
    for tunnel in sorted(tunnels):
        yield ClassifyTable.BFD_IN.flow(match(in_port=tunnel, tun_id=0), goto(Table.PEERS))


def probe_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that receive other hosts' tunnel connectivity probes, which have VNI 0.

    The destination MAC decides whether a probe goes to the agent, or is echoed to its sender. The echo flow
    reads the outer source address only in the IP versions of this host's own VTEPs. The kernel datapath
    refuses a flow that reads both versions, and logs each packet: "Mixed IPv4 and IPv6 tunnel attributes".
    """
    local_host = lens.here()
    versions = (4, 6) if local_host is None else sorted({version_of(vtep) for vtep in local_host.vteps})
    reflect = apply(
        *(TO_TUNNEL_SENDER[version] for version in versions), set_field("eth_dst", MAC), output(IN_PORT)
    )
    for transport in Transport:
        for tunnel in lens.tunnels_in(transport):
            yield ClassifyTable.TUNNEL_PROBE.flow(match(in_port=tunnel, tun_id=0, eth_dst=MAC), _TO_AGENT)
            yield ClassifyTable.TUNNEL_ECHO.flow(match(in_port=tunnel, tun_id=0, eth_dst=ECHO_MAC), reflect)


def control_tunnel_actions(vtep: str, tunnel: int) -> bytes:
    """Return the actions that tunnel a BFD packet or a connectivity probe to `vtep`, with the reserved VNI 0.

    `tunnel` is the OpenFlow number of the tunnel port.
    """
    return tunnel_to(vtep) + set_field("tun_id", 0) + output(tunnel)
