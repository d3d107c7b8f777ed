"""Flows for a port that exceeds a limit. Other ports have none.

tables behind a tracker  a new connection in the zones of a crowded port --> drop
SHARE                    a packet of a flooding port, on its way to the agent --> a meter of the port's own
ASK                      the same, in place of the meter that the port shares with others

Queries for the resolver pass no SHARE: the port's own flows name its meter (`host_services.py`).

Only a port that floods gets its own meter, because a meter for each port and packet type would slow every new
port.
"""

from collections.abc import Iterator

from plait.features.on_demand.flows import WAIT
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


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow | Meter]:
    """Yield the flows that throttle a port that is plugged in here."""
    endpoint = lens.endpoint(id)
    if endpoint is None or endpoint.ofport is None or (restraint := lens.restraint(id)) is None:
        return
    if restraint.is_crowded:
        yield from no_new_connections(endpoint.ofport)
    for each in restraint.meters:
        yield packets_per_s(each.id, each.packets_per_s, burst=each.burst)
        if each.reason == Punt.ASK:
            yield InAsk.THROTTLED_PORT.flow(
                match(in_port=endpoint.ofport), instructions(meter(each.id), WAIT)
            )
        else:
            sent = match(in_port=endpoint.ofport, **PUNTED_FOR.is_(each.reason))
            yield InShare.THROTTLED_PORT.flow(sent, meter(each.id))


def no_new_connections(ofport: int) -> Iterator[Flow]:
    """Drop first packets from and to a port, before any flow commits or translates them."""
    for priority, zone in (
        (InEgressRules.CONNECTION_LIMIT, ofport),
        (InIngressRules.CONNECTION_LIMIT, ofport),
        (InBackend.CONNECTION_LIMIT, nat_zone(ofport)),
        (InExitNew.CONNECTION_LIMIT, nat_zone(ofport)),
    ):
        yield priority.flow(match(ct_state=_NEW, ct_zone=zone), b"")
