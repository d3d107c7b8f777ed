"""Dropped packets of a port or a host, and why: read from the switch's counters on request.

A counter lasts as long as its flow or meter: through restarts of the agent, but not of the switch.
"""

from collections.abc import Hashable, Sequence
from typing import Any

from plait.agent.engine import Engine
from plait.agent.switch.flows import actual
from plait.apps.catalogue import DEFAULTS, RULES
from plait.apps.l2 import unknown_destination
from plait.apps.port_security import refused, without_ipv6
from plait.apps.restraints import no_new_connections
from plait.compile import cookie, cookies_of
from plait.flows.pipeline import Table
from plait.flows.policy_match import ADMIT
from plait.model.qos import Way
from plait.model.view.metering import of_port
from plait.model.view.records import Attachment, Key, Number, ResolvedEndpoint, Restraint
from plait.model.view.view import METER
from plait.net.openflow import OpenFlowConnection
from plait.wire.openflow.multipart import FlowStats, MeterStats
from plait.wire.openflow.oxm import match

_WHOLE_COOKIE = (1 << 64) - 1
_OF_PORT = {
    "port_security": refused,
    "no_ipv6_address": without_ipv6,
    "unknown_destination": unknown_destination,
}
"""The reasons that each port has a flow for."""
_OF_POLICY = {"denied_by_default": DEFAULTS, "denied_by_rule": RULES}

_CROWDED, _FLOODING = "too_many_connections", "too_many_requests"

REASONS = (*_OF_PORT, *_OF_POLICY, "too_fast", _CROWDED, _FLOODING)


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
        denied = sum(each.n_packets for each in flows if _denies(each))
    owners = {of_port(endpoint.id, way) for way in Way}
    metered = (each for each in engine.view.members("numbers", METER).values() if isinstance(each, Number))
    numbers = {each.number for each in metered if each.owner in owners}
    meters = await connection.dump_meter_stats()
    restraint = engine.view.get(Restraint, endpoint.id)
    return {
        **await _of_port(connection, ofport),
        "denied_by_default": denied,
        "denied_for_ports": len(engine.view.members("policy", endpoint.policy)) if endpoint.policy else 0,
        "too_fast": sum(each.n_dropped_packets for each in meters if each.meter_id in numbers),
        **({} if restraint is None else await _of_restraint(connection, restraint, ofport, meters)),
    }


async def dropped_on_host(
    engine: Engine, connection: OpenFlowConnection, meters: Sequence[MeterStats]
) -> dict[tuple[str, Hashable], int]:
    """Return all counters of drops, each by its reason and its port, flow or meter."""
    counters: dict[tuple[str, Hashable], int] = {}
    for attachment in list(engine.view.all(Attachment)):
        counts = await _of_port(connection, attachment.ofport)
        if (restraint := engine.view.get(Restraint, attachment.port)) is not None:
            counts |= await _of_restraint(connection, restraint, attachment.ofport, meters)
        for reason, count in counts.items():
            counters[reason, attachment.port] = count
    for reason, app in _OF_POLICY.items():
        mark, mask = cookies_of(app.number)
        for flow in filter(_denies, await connection.dump_flows(cookie=mark, cookie_mask=mask)):
            counters[reason, actual(flow).key] = flow.n_packets
    limits = {each.number for each in engine.view.numbers(METER)}
    return counters | {
        ("too_fast", each.meter_id): each.n_dropped_packets for each in meters if each.meter_id in limits
    }


async def _of_port(connection: OpenFlowConnection, ofport: int) -> dict[str, int]:
    flows = await connection.dump_flows(match=match(in_port=ofport))
    packets = {actual(each).key: each.n_packets for each in flows}
    return {reason: packets.get(flow(ofport).key, 0) for reason, flow in _OF_PORT.items()}


async def _of_restraint(
    connection: OpenFlowConnection, restraint: Restraint, ofport: int, meters: Sequence[MeterStats]
) -> dict[str, int]:
    """Return the packets that the current throttling of a port has dropped."""
    flows: list[FlowStats] = []
    for flow in no_new_connections(ofport) if restraint.is_crowded else ():
        flows += await connection.dump_flows(table=flow.table, match=flow.match)
    own = {each.id for each in restraint.meters}
    return {
        _CROWDED: sum(each.n_packets for each in flows),
        _FLOODING: sum(each.n_dropped_packets for each in meters if each.meter_id in own),
    }


def _denies(flow: FlowStats) -> bool:
    """Whether a flow of a policy drops; it may have actions all the same, for a log or an observer."""
    return flow.table in ADMIT and not flow.instructions.endswith(ADMIT[Table(flow.table)])
