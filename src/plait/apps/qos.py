"""QoS: the rate limits of ports, floating IPs and routers, and the DSCP marking of their packets.

    CLASSIFY          from a port              --> its egress meter, and its DSCP value is set
    DELIVER           to a port                --> its ingress meter, then output
    LEAVE, ENTER_FIT  from or to a floating IP --> its meter for that direction (`floating_ips.py`)
                      by a router's gateway    --> the router's meter (`gateway_hosts.py`, `snat.py`)

Each host has its own meters. So a router's limit is for all its traffic that one host translates or routes.

Excess packets are dropped, not queued: see docs/design/policy-and-services.md.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from plait.apps.ingress import Egress, egresses_of
from plait.flows.flow import Flow, Meter
from plait.flows.registers import OUT_PORT
from plait.flows.tables.output import DeliverTable
from plait.model.networks.qos import MAX_KBIT_S, Limit, Qos, TrafficDirection
from plait.model.routing.external import FloatingAddress, uplink_mtu_bytes
from plait.model.routing.routers import Router
from plait.model.view.lens import Lens
from plait.model.view.metering import of_floating, of_port, of_router
from plait.model.view.records import ResolvedEndpoint
from plait.wire.internet import ETHERNET_HEADER_BYTES
from plait.wire.openflow import actions
from plait.wire.openflow.actions import apply, instructions, output_reg, set_field
from plait.wire.openflow.mods import MeterFlag, drop_band
from plait.wire.openflow.oxm import match

_DEFAULT_MTU_BYTES = 1500
BURST_S = 0.8
"""The default burst size of a rate limit, in seconds of traffic at the limit's rate.

A TCP sender that has lost its last packets waits 200 ms before it retransmits (Linux's smallest RTO), and 400
ms more if the retransmission is lost, too. The meter's token bucket fills meanwhile, and the sender loses all
credit beyond the burst size. Source: ovs-vswitchd.conf.db(5), ingress_policing_burst.
"""
_MIN_BURST_FRAMES = 2
"""The smallest burst size of a meter, in frames of full size. A burst below one frame would pass nothing."""


class ExternalQos(NamedTuple):
    """The meter instructions for external traffic, and the action that marks its egress; empty if unset."""

    ingress: bytes = b""
    egress: bytes = b""
    mark: bytes = b""


NO_QOS = ExternalQos()


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow | Meter]:
    """Yield the rate limit meters of the local port `id`, and the flow that meters the packets to the port.

    `port_security.py` applies the meter for packets from the port.
    """
    endpoint = lens.endpoint(id)
    if endpoint is None or endpoint.ofport is None:
        return
    for direction in TrafficDirection:
        if (meter := _port_meter(lens, endpoint, direction)) is not None:
            yield meter
            if direction is TrafficDirection.INGRESS:
                limited_output = actions.meter(meter.id), apply(output_reg(OUT_PORT.field, 0, 16))
                yield DeliverTable.RATE_LIMIT.flow(
                    match(**OUT_PORT.is_(endpoint.ofport)), instructions(*limited_output)
                )


def floating_ip_meters(lens: Lens, id: str) -> Iterator[Meter]:
    """Yield the rate limit meters of the floating IP `id`, unless its endpoint is on another host.

    The ingress meter is for packets to the floating IP, and the egress meter for packets from it.
    """
    for direction in TrafficDirection:
        if (meter := _floating_ip_meter(lens, id, direction)) is not None:
            yield meter


def router_meters(lens: Lens, id: str) -> Iterator[Meter]:
    """Yield the rate limit meters of the router `id`, if it has a gateway."""
    if (router := lens.router(id)) is not None:
        yield from filter(None, (_router_meter(lens, router, direction) for direction in TrafficDirection))


def rate_limit(lens: Lens, endpoint: ResolvedEndpoint, direction: TrafficDirection) -> bytes:
    """Return the meter instruction for a local port's rate limit in one direction; empty without a limit.

    Ingress means to the endpoint, and egress from it.
    """
    return _instruction(_port_meter(lens, endpoint, direction))


def limiting_router(gateways: Iterable[Egress]) -> Router | None:
    """Return the first router of these that has QoS settings."""
    return next((egress.router for egress in gateways if egress.router.qos is not None), None)


def router_qos(lens: Lens, router: Router | None) -> ExternalQos:
    """Return the meters and the mark for the traffic through a router's gateway."""
    if router is None or router.qos is None:
        return NO_QOS
    ingress, egress = (_instruction(_router_meter(lens, router, direction)) for direction in TrafficDirection)
    return ExternalQos(ingress, egress, _marking(router.qos))


def floating_ip_qos(lens: Lens, id: str | None) -> ExternalQos:
    """Return the meters and the mark for the traffic of the floating IP `id`.

    In a direction without settings of its own, it has its router's, as with ML2/OVN.
    """
    floating = None if id is None else lens.floating(id)
    if floating is None:
        return NO_QOS
    inherited = router_qos(lens, _router_of(lens, floating))
    ingress, egress = (_instruction(_floating_ip_meter(lens, floating.id, way)) for way in TrafficDirection)
    mark = _marking(floating.qos or Qos())
    if not egress and not mark:
        egress, mark = inherited.egress, inherited.mark
    return ExternalQos(ingress or inherited.ingress, egress, mark)


def dscp(lens: Lens, endpoint: ResolvedEndpoint) -> int | None:
    """Return the DSCP value to set in a port's outgoing IP packets; None if they keep their own."""
    qos = _qos(lens, endpoint)
    return None if qos is None else qos.dscp


def _qos(lens: Lens, endpoint: ResolvedEndpoint) -> Qos | None:
    """Return the QoS settings that apply to a port: its own, or else its network's."""
    port, network = lens.port(endpoint.id), lens.network(endpoint.network)
    if port is not None and port.qos is not None:
        return port.qos
    return None if network is None else network.qos


def _port_meter(lens: Lens, endpoint: ResolvedEndpoint, direction: TrafficDirection) -> Meter | None:
    """Return the meter for a port's rate limit in one direction; None without a limit or a meter id."""
    qos, network = _qos(lens, endpoint), lens.network(endpoint.network)
    if qos is None or network is None or (limit := qos.limit(direction)) is None:
        return None
    return _meter(lens, of_port(endpoint.id, direction), limit, lens.mtu_bytes(network))


def _floating_ip_meter(lens: Lens, id: str, direction: TrafficDirection) -> Meter | None:
    """Return the meter for the floating IP's own rate limit in one direction.

    Return None if it has no such limit, its endpoint is on another host, or no meter id is allocated yet.
    """
    floating = lens.floating(id)
    if floating is None or floating.qos is None:
        return None
    if floating.router is None and lens.floating_holder(floating) is None:
        return None
    limit, external = floating.qos.limit(direction), lens.network(floating.network)
    if limit is None or external is None:
        return None
    return _meter(lens, of_floating(id, direction), limit, uplink_mtu_bytes(external))


def _router_meter(lens: Lens, router: Router, direction: TrafficDirection) -> Meter | None:
    """Return the meter for a router's rate limit in one direction; None without a limit or a meter id."""
    if router.gateway is None or router.qos is None:
        return None
    limit, external = router.qos.limit(direction), lens.network(router.gateway.network)
    if limit is None or external is None:
        return None
    return _meter(lens, of_router(router.id, direction), limit, uplink_mtu_bytes(external))


def _router_of(lens: Lens, floating: FloatingAddress) -> Router | None:
    """Return the router whose QoS settings apply to a floating IP that has none of its own."""
    if floating.router is not None:
        return lens.router(floating.router)
    if floating.port_network is None or floating.inside is None:
        return None
    return limiting_router(egresses_of(lens, floating.port_network, floating.inside, floating.network))


def _instruction(meter: Meter | None) -> bytes:
    return b"" if meter is None else actions.meter(meter.id)


def _marking(qos: Qos) -> bytes:
    return b"" if qos.dscp is None else set_field("ip_dscp", qos.dscp)


def _meter(lens: Lens, owner: str, limit: Limit, mtu_bytes: int | None) -> Meter | None:
    """Return the OpenFlow meter that drops packets above the rate `limit`; None until its id is allocated.

    The id is allocated under the key `owner`, which names an object and a direction. The burst
    size is the limit's own, or else `BURST_S` seconds of traffic. In both cases it is at least two full
    frames at the MTU `mtu_bytes`, or at 1500 if that is None.
    """
    number = lens.meter_number(owner)
    if number is None:
        return None
    frame_bits = ((mtu_bytes or _DEFAULT_MTU_BYTES) + ETHERNET_HEADER_BYTES) * 8
    smallest_kbit = -(-_MIN_BURST_FRAMES * frame_bits // 1000)
    burst_kbit = limit.burst_kbit or round(limit.kbit_s * BURST_S)
    burst_kbit = min(max(burst_kbit, smallest_kbit), MAX_KBIT_S)
    return Meter(number, MeterFlag.KBPS | MeterFlag.BURST, drop_band(limit.kbit_s, burst=burst_kbit))
