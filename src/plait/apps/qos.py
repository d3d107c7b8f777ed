"""How fast endpoints send and receive, and how what they send is marked.

    CLASSIFY              from the port              --> its meter, and the DSCP set
    DELIVER               to the port                --> its meter, then out
    LEAVE, ENTER_FIT      of a floating IP           --> its meter (`floating_ips.py`)

Excess packets are dropped, not queued: see docs/design/policy-and-services.md.
"""

from collections.abc import Iterator

from plait.flows.flow import Flow, Meter
from plait.flows.registers import OUT_PORT
from plait.flows.tables.output import DeliverTable
from plait.model.external import uplink_mtu_bytes
from plait.model.qos import MAX_KBIT_S, Limit, Qos, TrafficDirection
from plait.model.view.lens import Lens
from plait.model.view.metering import of_floating, of_port
from plait.model.view.records import ResolvedEndpoint
from plait.wire.internet import ETHERNET_HEADER_BYTES
from plait.wire.openflow import actions
from plait.wire.openflow.actions import apply, instructions, output_reg
from plait.wire.openflow.mods import MeterFlag, drop_band
from plait.wire.openflow.oxm import match

_USUAL_MTU_BYTES = 1500
BURST_S = 0.8
"""A burst that suits the rate. A TCP sender that lost its last packets waits 200 ms before it sends again
(Linux' smallest RTO), and 400 ms more if what it sends then is lost, too; what it may send grows meanwhile,
and is lost to it as far as the burst is smaller. Source: ovs-vswitchd.conf.db(5), ingress_policing_burst."""
_FRAMES_MIN = 2
"""A burst of less than a frame would let nothing pass."""


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow | Meter]:
    """The meters of a port that is plugged in here, and its ingress; `port_security.py` has its egress."""
    endpoint = lens.endpoint(id)
    if endpoint is None or endpoint.ofport is None:
        return
    for way in TrafficDirection:
        if (meter := _of_port(lens, endpoint, way)) is not None:
            yield meter
            if way is TrafficDirection.INGRESS:
                bounded = actions.meter(meter.id), apply(output_reg(OUT_PORT.field, 0, 16))
                yield DeliverTable.RATE_LIMIT.flow(
                    match(**OUT_PORT.is_(endpoint.ofport)), instructions(*bounded)
                )


def floating_ip_meters(lens: Lens, id: str) -> Iterator[Meter]:
    """The meters of a floating IP whose endpoint is here."""
    for way in TrafficDirection:
        if (meter := _of_floating(lens, id, way)) is not None:
            yield meter


def rate_limit(lens: Lens, endpoint: ResolvedEndpoint, way: TrafficDirection) -> bytes:
    """Return the instruction that limits the packets of a port of this host; empty without a limit."""
    meter = _of_port(lens, endpoint, way)
    return b"" if meter is None else actions.meter(meter.id)


def through(lens: Lens, floating: str, way: TrafficDirection) -> bytes:
    """The instruction by which packets pass a floating IP; nothing where they are not bounded."""
    meter = _of_floating(lens, floating, way)
    return b"" if meter is None else actions.meter(meter.id)


def dscp(lens: Lens, endpoint: ResolvedEndpoint) -> int | None:
    """Return the DSCP value for a port's IP packets; None leaves the endpoint's own."""
    qos = _qos(lens, endpoint)
    return None if qos is None else qos.dscp


def _qos(lens: Lens, endpoint: ResolvedEndpoint) -> Qos | None:
    """Return a port's own QoS, or else its network's."""
    port, network = lens.port(endpoint.id), lens.network(endpoint.network)
    if port is not None and port.qos is not None:
        return port.qos
    return None if network is None else network.qos


def _of_port(lens: Lens, endpoint: ResolvedEndpoint, way: TrafficDirection) -> Meter | None:
    qos, network = _qos(lens, endpoint), lens.network(endpoint.network)
    if qos is None or network is None or (limit := qos.limit(way)) is None:
        return None
    return _meter(lens, of_port(endpoint.id, way), limit, lens.mtu_bytes(network))


def _of_floating(lens: Lens, id: str, way: TrafficDirection) -> Meter | None:
    floating = lens.floating(id)
    if floating is None or floating.port_network is None or floating.inside is None or floating.qos is None:
        return None
    limit, endpoint = floating.qos.limit(way), lens.holder(floating.port_network, floating.inside)
    external = lens.network(floating.network)
    if limit is None or external is None or endpoint is None:
        return None
    return _meter(lens, of_floating(id, way), limit, uplink_mtu_bytes(external))


def _meter(lens: Lens, owner: str, limit: Limit, mtu_bytes: int | None) -> Meter | None:
    """None until it has a number."""
    number = lens.meter_number(owner)
    if number is None:
        return None
    frame_bits = ((mtu_bytes or _USUAL_MTU_BYTES) + ETHERNET_HEADER_BYTES) * 8
    smallest_kbit = -(-_FRAMES_MIN * frame_bits // 1000)
    burst_kbit = limit.burst_kbit or round(limit.kbit_s * BURST_S)
    burst_kbit = min(max(burst_kbit, smallest_kbit), MAX_KBIT_S)
    return Meter(number, MeterFlag.KBPS | MeterFlag.BURST, drop_band(limit.kbit_s, burst=burst_kbit))
