"""The flows that throttle a port that exceeds a per-port limit. Other ports have no such flows.

tables after conntrack   a new connection in a zone of a port at its connection limit --> drop
SHARE                    a packet to the agent from a port that floods the agent --> the port's own meter
ASK                      such a port's packet for an on-demand lookup --> its own meter, not the shared meter

DNS queries to the resolver don't pass SHARE: the port's own flows apply its meter (`host_services.py`).

Only a port that floods gets its own meter, because a meter for each port and packet type would slow down the
setup of every new port.
"""

from collections.abc import Iterator

from plait.features.on_demand.flows import PAUSE_FOR_LOOKUP
from plait.features.port_limits.priorities import (
    InAsk,
    InBackend,
    InEgressRules,
    InExitNew,
    InIngressRules,
    InShare,
)
from plait.flows.connection import State
from plait.flows.flow import Flow, Meter
from plait.flows.punt import Punt, packets_per_s
from plait.flows.registers import PUNTED_FOR
from plait.flows.zones import nat_zone
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import instructions, meter
from plait.wire.openflow.oxm import match

_NEW = State.TRACKED | State.NEW, State.TRACKED | State.NEW | State.RELATED
"""The value and mask of `ct_state` for the first packet of a connection that is not related to another."""


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow | Meter]:
    """Yield the flows and meters that throttle a local port that exceeds its per-port limits.

    A port at its connection limit gets no new connections. A port that floods the agent gets its own meter
    for each type of packet that it floods with.
    """
    endpoint = lens.endpoint(id)
    if endpoint is None or endpoint.ofport is None or (throttle := lens.restraint(id)) is None:
        return
    if throttle.is_crowded:
        yield from connection_limit_flows(endpoint.ofport)
    for port_meter in throttle.meters:
        yield packets_per_s(port_meter.id, port_meter.packets_per_s, burst=port_meter.burst)
        if port_meter.reason == Punt.ASK:
            yield InAsk.THROTTLED_PORT.flow(
                match(in_port=endpoint.ofport), instructions(meter(port_meter.id), PAUSE_FOR_LOOKUP)
            )
        else:
            sent = match(in_port=endpoint.ofport, **PUNTED_FOR.is_(port_meter.reason))
            yield InShare.THROTTLED_PORT.flow(sent, meter(port_meter.id))


def connection_limit_flows(ofport: int) -> Iterator[Flow]:
    """Yield the flows that drop new connections from and to a port, before conntrack commits or translates
    them."""
    for priority, zone in (
        (InEgressRules.CONNECTION_LIMIT, ofport),
        (InIngressRules.CONNECTION_LIMIT, ofport),
        (InBackend.CONNECTION_LIMIT, nat_zone(ofport)),
        (InExitNew.CONNECTION_LIMIT, nat_zone(ofport)),
    ):
        yield priority.flow(match(ct_state=_NEW, ct_zone=zone), b"")
