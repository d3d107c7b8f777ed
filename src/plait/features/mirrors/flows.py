"""Mirrors: copies of what a port sends and receives, which take their own path from MIRROR on.

    CLASSIFY   from a source, before anything judges it --> a copy --+
    DELIVER    to a source, after everything has        --> a copy --+--> MIRROR --> the target, its host,
    CLASSIFY   from a tunnel, with the mirror's VNI -----------------+               or a collector

Rule 1: a copy passes no other table. So no mirror copies it again, no tracker or meter sees it, and the
packet itself goes on whatever becomes of the copy.
Rule 2: a copy that is addressed to the target is dropped. The target would take it for the packet itself,
past its own rules and the sender's port security.
Rule 3: in the userspace datapath, copies are cut to the MTU of their path. A frame that is too large for a
device takes the rest of its batch with it, which are packets of others.
Rule 4: a host's tunnel to a collector is not copied, in case the collector's address is routed back to a
source.

Mirrors are flows, because the table Mirror of Open vSwitch allows only 32 on a bridge and reserves the
target's port. A mirror has a VNI, so its copies can't enter a network.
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
from plait.model.collectors import Collector
from plait.model.entities import LiveHost, Network, Transport
from plait.model.qos import TrafficDirection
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

# A switch sends nothing back out of its in_port, which may be the tunnel that the copy has to take.
_AS_NEW = FROM_TUNNEL.set(0) + load("in_port", 0, 16, 0)


def copies(lens: Lens, port: str, direction: MirrorDirection) -> bytes:
    """Return the actions that copy a packet of a port of this host, one copy for each of its mirrors."""
    mirrors = (each for each in mirrors_of(lens, port) if each.direction in (direction, MirrorDirection.BOTH))
    return b"".join(clone(NETWORK.set(each.vni), _AS_NEW, resubmit(Table.MIRROR)) for each in mirrors)


TAP = PortTap(
    on_send=lambda lens, port: copies(lens, port, MirrorDirection.EGRESS),
    has_copies=lambda lens, port: bool(mirrors_of(lens, port)),
)


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows for a source's ingress; `TAP` has its egress."""
    endpoint = lens.endpoint(id)
    if (
        endpoint is None
        or endpoint.ofport is None
        or not (copied := copies(lens, id, MirrorDirection.INGRESS))
    ):
        return
    to_port = OUT_PORT.is_(endpoint.ofport)
    limit = qos.rate_limit(lens, endpoint, TrafficDirection.INGRESS)
    delivered = apply(copied, output_reg(OUT_PORT.field, 0, 16))
    yield InDeliver.MIRRORED_PORT.flow(match(**to_port), instructions(limit, delivered))
    # The port does not receive its own multicast.
    yield InDeliver.OWN_PACKET.flow(match(**to_port, in_port=endpoint.ofport), b"")


def mirror_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows of a mirror's copies, on the hosts of its sources and of its target."""
    parts, here = parts_of(lens, id), lens.here()
    if not parts or here is None:
        return
    first, is_sending = parts[0], any(has_source_here(lens, each) for each in parts)
    if first.tunnel is not None and is_sending:
        yield from _to_collector(lens, first.vni, first.tunnel, here)
    target = None if first.target is None else lens.endpoint(first.target.port)
    network = None if target is None else lens.network(target.network)
    if target is None or network is None:
        return
    if target.ofport is not None:
        yield from _to_port(lens, first, target, target.ofport, network)
    elif is_sending and (there := lens.host(target.host or "")) is not None:
        yield from _to_host(lens, first.vni, there, network)


def host_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Rule 4 for the tunnels from one host; nothing while this host sends to no collector."""
    collectors = lens.collector_ports()
    if not collectors or (living := lens.host(id)) is None:
        return
    sent = prefix_match(living.vtep, "src")
    yield InMirror.COLLECTOR_TUNNEL.flow(match(**sent, ip_proto=PROTO_GRE), b"")
    for port in sorted({Transport.VXLAN.standard_port, *(each.port for each in collectors if each.port)}):
        yield InMirror.COLLECTOR_TUNNEL.flow(match(**sent, ip_proto=PROTO_UDP, udp_dst=port), b"")


def _to_port(
    lens: Lens, of: Mirroring, target: ResolvedEndpoint, ofport: int, network: Network
) -> Iterator[Flow]:
    port = lens.port(target.id)
    if port is None or port.project != of.project:
        return
    copy = NETWORK.is_(of.vni)
    # The switch can't cut what goes to a patch port, which a subport is.
    out = output(ofport) if port.has_patch_ports else _output(lens, ofport, lens.mtu_bytes(network))
    yield InMirror.TO_TARGET.flow(match(**copy), apply(out))
    yield InMirror.FOR_TARGET.flow(match(**copy, eth_dst=mac_number(target.mac)), b"")
    arrived = instructions(apply(NETWORK.set(of.vni), FROM_TUNNEL.set(1)), goto(Table.MIRROR))
    for tunnel in lens.tunnels_in(network.transport):
        yield InClassify.REMOTE_COPY.flow(match(in_port=tunnel, tun_id=of.vni), arrived)


def _to_host(lens: Lens, vni: int, host: LiveHost, network: Network) -> Iterator[Flow]:
    """Copies take the transport of the target's network."""
    if (tunnel := lens.tunnel_to(host, network.transport)) is not None:
        out = _output(lens, tunnel, lens.tunnel_mtu_bytes(network))
        away = apply(set_field("tun_id", vni), tunnel_to(host.vtep), out)
        yield InMirror.TO_TARGET.flow(match(**NETWORK.is_(vni), **FROM_TUNNEL.is_(0)), away)


def _to_collector(lens: Lens, vni: int, collector: Collector, here: LiveHost) -> Iterator[Flow]:
    if (tunnel := lens.collector_ports().get(collector)) is not None:
        out = _output(lens, tunnel, here.underlay_mtu_bytes - collector.overhead_bytes)
        yield InMirror.TO_TARGET.flow(match(**NETWORK.is_(vni)), apply(out))


def _output(lens: Lens, ofport: int, mtu_bytes: int | None) -> bytes:
    """Return the action of rule 3. The kernel's datapath would cut packets that it has yet to segment."""
    here = lens.here()
    if mtu_bytes is None or here is None or here.datapath != "netdev":
        return output(ofport)
    return output_cut(ofport, mtu_bytes + ETHERNET_HEADER_BYTES)
