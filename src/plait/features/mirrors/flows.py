"""Port mirroring: the packets of a source port are copied to a target port, or to a collector by a tunnel.

    CLASSIFY   from a source port, before any filtering --> a copy --+
    DELIVER    to a source port, after all filtering    --> a copy --+--> MIRROR --> the target port, its
    CLASSIFY   from a tunnel, with the mirror's VNI -----------------+               host, or a collector

Rule 1: a copy passes no table but MIRROR. So no mirror copies it again, it passes neither conntrack nor a
meter, and the original packet continues whatever happens to the copy.
Rule 2: a copy that is addressed to the target's MAC is dropped. The target would accept it as the original,
which would bypass the target's rules and the sender's port security.
Rule 3: in the userspace datapath, copies are truncated to the MTU of their path. If a frame is too large for
a device, that datapath also drops the rest of the batch, which contains unrelated packets.
Rule 4: a host's tunnel packets to a collector are not copied, in case the collector's address is routed back
to a source port.

Mirrors are implemented as flows, because the Mirror table of Open vSwitch allows only 32 on a bridge and
reserves the target's port. Each mirror has its own VNI, so its copies can't enter a network.
"""

from collections.abc import Iterator

from plait.apps import PortTap, qos
from plait.features.mirrors.model import MirrorDirection, Mirroring
from plait.features.mirrors.priorities import InClassify, InDeliver, InMirror
from plait.features.mirrors.view import has_source_here, mirrors_of, parts_of
from plait.flows.actions import tunnel_to
from plait.flows.address_numbers import mac_number, prefix_match
from plait.flows.flow import Flow
from plait.flows.pipeline import Table
from plait.flows.registers import FROM_TUNNEL, NETWORK, OUT_PORT
from plait.model.entities import LiveHost, Network, Transport
from plait.model.networks.qos import TrafficDirection
from plait.model.underlay.collectors import Collector
from plait.model.view.lens import Lens
from plait.model.view.records import ResolvedEndpoint
from plait.wire.internet import ETHERNET_HEADER_BYTES, PROTO_GRE, PROTO_UDP
from plait.wire.openflow.actions import (
    apply,
    clone,
    goto,
    instructions,
    load,
    output,
    output_cut,
    output_reg,
    resubmit,
    set_field,
)
from plait.wire.openflow.oxm import match

# A switch never outputs a packet to its in_port, which may be the tunnel that the copy has to take.
_CLEAR_INGRESS = FROM_TUNNEL.set(0) + load("in_port", 0, 16, 0)


def mirror_actions(lens: Lens, port: str, direction: MirrorDirection) -> bytes:
    """Return the actions that send a local port's packet to MIRROR, once for each mirror of `direction`."""
    mirrors = (
        mirror for mirror in mirrors_of(lens, port) if mirror.direction in (direction, MirrorDirection.BOTH)
    )
    return b"".join(
        clone(NETWORK.set(mirror.vni), _CLEAR_INGRESS, resubmit(Table.MIRROR)) for mirror in mirrors
    )


TAP = PortTap(
    on_send=lambda lens, port: mirror_actions(lens, port, MirrorDirection.EGRESS),
    has_copies=lambda lens, port: bool(mirrors_of(lens, port)),
)
"""The hook by which a local port's flow in CLASSIFY copies the packets that the port sends."""


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the DELIVER flows that copy the packets which a mirrored local port receives, and deliver them.

    The packets that the port sends are copied in CLASSIFY, by the actions of `TAP`.
    """
    endpoint = lens.endpoint(id)
    if (
        endpoint is None
        or endpoint.ofport is None
        or not (copy_actions := mirror_actions(lens, id, MirrorDirection.INGRESS))
    ):
        return
    to_port = OUT_PORT.is_(endpoint.ofport)
    rate_limit = qos.rate_limit(lens, endpoint, TrafficDirection.INGRESS)
    copy_and_deliver = apply(copy_actions, output_reg(OUT_PORT.field, 0, 16))
    yield InDeliver.MIRRORED_PORT.flow(match(**to_port), instructions(rate_limit, copy_and_deliver))
    # The port does not receive its own multicast.
    yield InDeliver.OWN_PACKET.flow(match(**to_port, in_port=endpoint.ofport), b"")


def mirror_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that forward one mirror's copies to its target port, the target's host, or a collector.

    Only the hosts of the mirror's source ports and of its target port have such flows.
    """
    parts, local_host = parts_of(lens, id), lens.here()
    if not parts or local_host is None:
        return
    mirror, has_local_source = parts[0], any(has_source_here(lens, part) for part in parts)
    if mirror.tunnel is not None and has_local_source:
        yield from _collector_flows(lens, mirror.vni, mirror.tunnel, local_host)
    target = None if mirror.target is None else lens.endpoint(mirror.target.port)
    network = None if target is None else lens.network(target.network)
    if target is None or network is None:
        return
    if target.ofport is not None:
        yield from _local_target_flows(lens, mirror, target, target.ofport, network)
    elif has_local_source and (target_host := lens.host(target.host or "")) is not None:
        yield from _remote_target_flows(lens, mirror.vni, target_host, network)


def host_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the MIRROR flows that drop copies of the GRE and VXLAN packets from the VTEP of the host `id`.

    Such packets may be that host's tunnel to a collector, and copying them could form a loop (rule 4). There
    are no flows while this host sends to no collector.
    """
    collectors = lens.collector_ports()
    if not collectors or (host := lens.host(id)) is None:
        return
    from_host = prefix_match(host.vtep, "src")
    yield InMirror.COLLECTOR_TUNNEL.flow(match(**from_host, ip_proto=PROTO_GRE), b"")
    for port in sorted(
        {Transport.VXLAN.standard_port, *(collector.port for collector in collectors if collector.port)}
    ):
        yield InMirror.COLLECTOR_TUNNEL.flow(match(**from_host, ip_proto=PROTO_UDP, udp_dst=port), b"")


def _local_target_flows(
    lens: Lens, mirror: Mirroring, target: ResolvedEndpoint, ofport: int, network: Network
) -> Iterator[Flow]:
    """Yield the flows that output a mirror's copies, from this host or from tunnels, to a local target port.

    Copies that are addressed to the target's own MAC are dropped (rule 2). A target in another project than
    the mirror gets no flows.
    """
    port = lens.port(target.id)
    if port is None or port.project != mirror.project:
        return
    copy_match = NETWORK.is_(mirror.vni)
    # The switch can't truncate its output to a patch port, such as a trunk's subport.
    output_action = (
        output(ofport) if port.has_patch_ports else _truncating_output(lens, ofport, lens.mtu_bytes(network))
    )
    yield InMirror.TO_TARGET.flow(match(**copy_match), apply(output_action))
    yield InMirror.FOR_TARGET.flow(match(**copy_match, eth_dst=mac_number(target.mac)), b"")
    to_mirror = instructions(apply(NETWORK.set(mirror.vni), FROM_TUNNEL.set(1)), goto(Table.MIRROR))
    for tunnel in lens.tunnels_in(network.transport):
        yield InClassify.REMOTE_COPY.flow(match(in_port=tunnel, tun_id=mirror.vni), to_mirror)


def _remote_target_flows(lens: Lens, vni: int, host: LiveHost, network: Network) -> Iterator[Flow]:
    """Yield the flow that tunnels the copies made on this host to the host of the mirror's target port.

    The copies have the mirror's VNI, and use the transport of `network`, which is the target's network.
    """
    if (tunnel := lens.tunnel_to(host, network.transport)) is not None:
        output_action = _truncating_output(lens, tunnel, lens.tunnel_mtu_bytes(network))
        to_host = apply(set_field("tun_id", vni), tunnel_to(host.vtep), output_action)
        yield InMirror.TO_TARGET.flow(match(**NETWORK.is_(vni), **FROM_TUNNEL.is_(0)), to_host)


def _collector_flows(lens: Lens, vni: int, collector: Collector, local_host: LiveHost) -> Iterator[Flow]:
    """Yield the flow that outputs a mirror's copies to the tunnel port of its collector."""
    if (tunnel := lens.collector_ports().get(collector)) is not None:
        output_action = _truncating_output(
            lens, tunnel, local_host.underlay_mtu_bytes - collector.overhead_bytes
        )
        yield InMirror.TO_TARGET.flow(match(**NETWORK.is_(vni)), apply(output_action))


def _truncating_output(lens: Lens, ofport: int, mtu_bytes: int | None) -> bytes:
    """Return the action that outputs a copy to `ofport`, truncated to the MTU in the userspace datapath.

    That datapath drops the rest of a batch after an oversized frame (rule 3). Copies are not truncated in the
    kernel datapath, which would cut packets that it has yet to segment.
    """
    local_host = lens.here()
    if mtu_bytes is None or local_host is None or not local_host.is_userspace:
        return output(ofport)
    return output_cut(ofport, mtu_bytes + ETHERNET_HEADER_BYTES)
