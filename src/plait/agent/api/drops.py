"""Dropped packets of a port, and why: read from the switch's counters on request.

A counter lasts as long as its flow or meter: through restarts of the agent, but not of the switch.
"""

from typing import Any

from plait.agent.engine import Engine
from plait.agent.switch.flows import actual
from plait.apps.catalogue import DEFAULTS
from plait.apps.l2 import unknown_destination
from plait.apps.port_security import refused, without_ipv6
from plait.compile import cookie
from plait.flows.pipeline import Table
from plait.flows.policy_match import ADMIT
from plait.model.qos import Way
from plait.model.view.metering import of_port
from plait.model.view.records import Key, Number, ResolvedEndpoint
from plait.model.view.view import METER
from plait.net.openflow import OpenFlowConnection
from plait.wire.openflow.multipart import FlowStats
from plait.wire.openflow.oxm import match

_WHOLE_COOKIE = (1 << 64) - 1
OF_PORT = {
    "port_security": refused,
    "no_ipv6_address": without_ipv6,
    "unknown_destination": unknown_destination,
}
"""The reasons that each port has a flow for."""


async def dropped(
    engine: Engine, connection: OpenFlowConnection, endpoint: ResolvedEndpoint
) -> dict[str, Any]:
    """The packets of a port of this host that were dropped, by reason.

    Packets that no rule allows are counted for all ports in the same security groups together:
    `denied_for_ports` is the number of these ports.
    """
    ofport = endpoint.ofport
    assert ofport is not None
    denied = 0
    if endpoint.policy:
        of_defaults = cookie(DEFAULTS.number, Key("policy", endpoint.policy))
        flows = await connection.dump_flows(cookie=of_defaults, cookie_mask=_WHOLE_COOKIE)
        denied = sum(each.n_packets for each in flows if denies(each))
    owners = {of_port(endpoint.id, way) for way in Way}
    metered = (each for each in engine.view.members("numbers", METER).values() if isinstance(each, Number))
    numbers = {each.number for each in metered if each.owner in owners}
    meters = await connection.dump_meter_stats()
    return {
        **await dropped_at(connection, ofport),
        "denied_by_default": denied,
        "denied_for_ports": len(engine.view.members("policy", endpoint.policy)) if endpoint.policy else 0,
        "too_fast": sum(each.n_dropped_packets for each in meters if each.meter_id in numbers),
    }


async def dropped_at(connection: OpenFlowConnection, ofport: int) -> dict[str, int]:
    """Return the packets that the flows of a port have dropped, by reason."""
    flows = await connection.dump_flows(match=match(in_port=ofport))
    packets = {actual(each).key: each.n_packets for each in flows}
    return {reason: packets.get(flow(ofport).key, 0) for reason, flow in OF_PORT.items()}


def denies(flow: FlowStats) -> bool:
    """Whether a flow of a policy drops; it may have actions all the same, for a log or an observer."""
    return flow.table in ADMIT and not flow.instructions.endswith(ADMIT[Table(flow.table)])
