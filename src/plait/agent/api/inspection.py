"""The agent's own state over its socket: its status, its flows, and whether the switch agrees with them."""

import asyncio
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from plait.agent.api.calls import Handler, NotNow
from plait.agent.api.without_store import WithoutStore
from plait.agent.engine import PORTION, Engine
from plait.agent.part import Part
from plait.agent.switch.flows import FlowProgramming, actual, groups_and_meters, unlearned
from plait.apps.catalogue import DEFAULTS, RULES
from plait.apps.l2 import unknown_mac_flow
from plait.apps.port_security import no_ipv6_drop_flow, spoofed_drop_flow
from plait.apps.security_groups import ADMIT
from plait.compile import Compiler, EntryKey, compile_all, cookie, cookies_of, flow_row
from plait.flows.connection import FIRST, state_text
from plait.flows.flow import Flow
from plait.flows.pipeline import Table
from plait.model.entities import Endpoint, LiveHost, Network, Port
from plait.model.networks.qos import TrafficDirection
from plait.model.security.policy import Rule
from plait.model.view.metering import of_port
from plait.model.view.records import Attachment, Key, PeerStates, ResolvedEndpoint
from plait.model.view.view import METER
from plait.net.ovs.appctl import AppctlError, appctl
from plait.net.ovs.openflow import OpenFlowConnection
from plait.net.transport.stream import Unreachable
from plait.reconcile.switch import differing_keys
from plait.wire.openflow.multipart import FlowStats
from plait.wire.openflow.oxm import match
from plait.wire.openflow.text import instructions_text, match_text

if TYPE_CHECKING:
    from plait.agent.driver import Driver

_PATIENT_ATTEMPTS = 3
_TRACKERS_MAX = 8
"""The maximum number of conntrack lookups in a trace, which is more than the pipeline has."""

JsonObject = dict[str, Any]
_WHOLE_COOKIE = (1 << 64) - 1
OF_PORT = {
    "port_security": spoofed_drop_flow,
    "no_ipv6_address": no_ipv6_drop_flow,
    "unknown_destination": unknown_mac_flow,
}
"""The reasons that each port has a flow for."""


class Inspection(Part):
    """The calls of the agent's socket. None of them changes anything, and features add to their answers."""

    def __init__(self, driver: "Driver") -> None:
        self._driver = driver
        self._engine = driver.engine
        self._switch = driver.switch
        if driver.has_agent:
            self.subparts = (WithoutStore(driver),)

    def handlers(self) -> Mapping[str, Handler]:
        return {
            "status": self.status,
            "flows": self.flows,
            "rule_counters": self.rule_counters,
            "limit_counters": self.limit_counters,
            "drop_counters": self.drop_counters,
            "audit": self.audit,
            "peers": self.peers,
            "ofproto_trace": self.ofproto_trace,
        }

    def _require_connection(self) -> OpenFlowConnection:
        if self._switch.connection is None:
            raise NotNow("the switch is not connected", "see `plait status`")
        return self._switch.connection

    async def status(self, request: JsonObject) -> JsonObject:
        """Return the agent's status: parts, counts, awaited sources, pending and refused flows."""
        view, switch, health = self._engine.view, self._engine.switch, self._engine.faults.health()
        return {
            "host": view.host,
            "components": dict(health.components),
            "remedies": dict(health.remedies),
            "awaited": sorted(self._engine.gate.awaited),
            "ports": self._driver.reporting.statuses.counts(),
            "networks": view.count(Network),
            "hosts": view.count(LiveHost),
            "endpoints": view.count(Endpoint),
            "own_ports": view.count(Port),
            "flows": len(self._engine.compiler.flows),
            "groups": len(self._engine.compiler.groups),
            "meters": len(self._engine.compiler.meters),
            "pending": switch.pending + self._engine.behind + self._switch.is_cache_stale,
            "unstored": len(self._driver.own.records.pending),
            "refused": len(switch.refusals),
            "sent": self._switch.sent,
            "repaired": self._driver.parts.get(FlowProgramming).repaired,
            "packets_answered": self._driver.parts.punts.answered,
            "packets_refused": self._driver.parts.punts.refused,
            "fast_path": {"state": "off"},
            "conflicts": [
                {"flow": _key_text(key), "owners": [owner.id for owner in owners]}
                for key, owners in self._engine.compiler.conflicts().items()
            ],
        }

    async def flows(self, request: JsonObject) -> JsonObject:
        """Every desired flow with its table's name, app and owner, and the counters of the switch."""
        connection = self._switch.connection
        counters = {}
        if connection is not None:
            counters = dict(
                await connection.dump_many_flows(
                    len(self._engine.compiler.flows),
                    lambda stats: (actual(stats).key, (stats.n_packets, stats.n_bytes)),
                )
            )
        rows = []
        for key, entry in sorted(self._engine.compiler.flows.items()):
            packets, octets = counters.get(key, (None, None))
            flow = Flow(key, entry.instructions)
            rows.append(
                {
                    **flow_row(flow, entry, match_text(flow.match), instructions_text(flow.instructions)),
                    "packets": packets,
                    "bytes": octets,
                    "in_step": self._engine.switch.in_step((key,)),
                }
            )
        groups = [
            {"group": str(entry.group), "owner_kind": entry.owner.kind, "owner": entry.owner.id}
            for entry in self._engine.compiler.groups.values()
        ]
        meters = [
            {"meter": str(entry.meter), "owner_kind": entry.owner.kind, "owner": entry.owner.id}
            for entry in self._engine.compiler.meters.values()
        ]
        return {"host": self._engine.view.host, "flows": rows, "groups": groups, "meters": meters}

    async def rule_counters(self, request: JsonObject) -> JsonObject:
        """Return each rule's packets and bytes on this host, both ways, since its flows were installed."""
        connection = self._require_connection()
        counters: dict[str, dict[str, int]] = {
            rule.id: {"packets": 0, "bytes": 0} for rule in self._engine.view.all(Rule)
        }
        mark, mask = cookies_of(RULES.number)
        for stats in await connection.dump_flows(cookie=mark, cookie_mask=mask):
            entry = self._engine.compiler.flows.get(actual(stats).key)
            # A logged packet matches a second flow of its rule, in a log table.
            if (
                entry is not None
                and stats.table in ADMIT
                and (counter := counters.get(entry.owner.id)) is not None
            ):
                counter["packets"] += stats.n_packets
                counter["bytes"] += stats.n_bytes
        return {"host": self._engine.view.host, "rules": counters}

    async def limit_counters(self, request: JsonObject) -> JsonObject:
        """Return each limit's packets, and those that it dropped, since it was installed or changed.

        Keys are owners (`model/view/metering.py`).
        """
        connection = self._require_connection()
        owners = {number.number: number.owner for number in self._engine.view.numbers(METER)}
        counted = {owners.get(stats.meter_id): stats for stats in await connection.dump_meter_stats()}
        limits = {
            owner: {"packets": stats.n_packets, "dropped": stats.n_dropped_packets}
            for owner, stats in counted.items()
            if owner is not None
        }
        return {"host": self._engine.view.host, "limits": limits}

    async def drop_counters(self, request: JsonObject) -> JsonObject:
        """Return a port's dropped packets by reason (`dropped`), and its fast path counters.

        Both are None if the port is not here.
        """
        connection = self._require_connection()
        endpoint = self._engine.view.endpoint(str(request.get("port")))
        drops = None
        if endpoint is not None and endpoint.ofport is not None:
            drops = await dropped(self._engine, connection, endpoint)
        return {"host": self._engine.view.host, "dropped": drops, "past_switch": None}

    async def peers(self, request: JsonObject) -> JsonObject:
        """Return which monitored hosts are alive, and whether this host's uplinks have a carrier."""
        states = self._engine.view.get(PeerStates, "") or PeerStates()
        return {"host": self._engine.view.host, "up": states.up, "leads_out": states.leads_out}

    async def audit(self, request: JsonObject) -> JsonObject:
        """Compare the current flows with those of a fresh compile, and with the switch's."""
        connection = self._require_connection()
        fresh = await self._compiled_afresh()
        dumped = await connection.dump_many_flows(len(self._engine.compiler.flows), actual)
        has = {flow.key: flow for flow in unlearned(dumped)}
        groups, meters = await groups_and_meters(connection)
        has_groups = {group.id: group for group in groups}
        has_meters = {meter.key: meter for meter in meters}
        compiler = self._engine.compiler
        wanted = compiler.flows
        compiled: list[tuple[Mapping[Any, object], Mapping[Any, object]]] = [
            (wanted, fresh.flows),
            (compiler.groups, fresh.groups),
            (compiler.meters, fresh.meters),
        ]
        differences = [
            *(
                f"differs from a fresh compile: {_key_text(key)}"
                for current, now in compiled
                for key in differing_keys(dict(current), dict(now))
            ),
            *(f"missing on the switch: {Flow(key, b'')}" for key in wanted.keys() - has.keys()),
            *(
                f"stale on the switch: {Flow(key, flow.instructions)}"
                for key, flow in has.items()
                if key not in wanted
            ),
            *(
                f"different on the switch: {Flow(key, has[key].instructions)}"
                for key in wanted.keys() & has.keys()
                if (wanted[key].instructions, wanted[key].cookie) != (has[key].instructions, has[key].cookie)
            ),
            *(
                f"different on the switch: {_key_text(id)}"
                for id in differing_keys({id: e.group for id, e in compiler.groups.items()}, has_groups)
            ),
            *(
                f"different on the switch: {_key_text(key)}"
                for key in differing_keys({key: e.meter for key, e in compiler.meters.items()}, has_meters)
            ),
        ]
        return {
            "flows": len(has),
            "groups": len(has_groups),
            "pending": self._engine.switch.pending + self._engine.behind,
            "differences": differences,
        }

    async def _compiled_afresh(self) -> Compiler:
        """Compile in portions so that the agent keeps working, or in one turn if the view keeps changing."""
        view = self._engine.view
        for _ in range(_PATIENT_ATTEMPTS):
            changes = self._engine.changes
            fresh = Compiler(view)
            owners = fresh.owners()
            for start in range(0, len(owners), PORTION):
                fresh.run(owners[start : start + PORTION])
                await asyncio.sleep(0)
            if self._engine.changes == changes:
                return fresh
        return compile_all(view)

    async def ofproto_trace(self, request: JsonObject) -> JsonObject:
        """`ofproto/trace` of the switch for a flow in ovs-ofctl's syntax; from `port` (an id) if given.

        `state`: the result of every connection tracking lookup (default "trk,new").
        """
        flow, rundir = request.get("flow"), self._driver.rundir
        if rundir is None:
            raise NotNow("the switch traces only on its own host", "run 'ovs-appctl ofproto/trace' there")
        if not isinstance(flow, str):
            raise NotNow("ofproto_trace needs 'flow'", "a flow in the syntax of ovs-ofctl(8), as text")
        if (port := request.get("port")) is not None:
            attachment = self._engine.view.get(Attachment, str(port))
            if attachment is None:
                raise NotNow(f"port {port} is not plugged in on host {self._engine.view.host}")
            flow = f"in_port={attachment.ofport},{flow}"
        try:
            states = ("--ct-next", str(request.get("state", state_text(FIRST)))) * _TRACKERS_MAX
            return {"text": await appctl(rundir, "ofproto/trace", self._driver.config.bridge, flow, *states)}
        except (AppctlError, Unreachable) as error:
            raise NotNow(str(error)) from None


def _key_text(key: EntryKey) -> str:
    if isinstance(key, bytes):
        return str(Flow(key, b""))
    return f"group {key}" if isinstance(key, int) else f"meter {key.id}"


async def dropped(
    engine: Engine, connection: OpenFlowConnection, endpoint: ResolvedEndpoint
) -> dict[str, Any]:
    """The packets of a port of this host that were dropped, by reason.

    Packets that no rule allows are counted for all ports in the same security groups together:
    `denied_for_ports` is the number of these ports.

    A counter lasts as long as its flow or meter: through restarts of the agent, but not of the switch.
    """
    ofport = endpoint.ofport
    assert ofport is not None
    denied = 0
    if endpoint.policy:
        of_defaults = cookie(DEFAULTS.number, Key("policy", endpoint.policy))
        flows = await connection.dump_flows(cookie=of_defaults, cookie_mask=_WHOLE_COOKIE)
        denied = sum(flow.n_packets for flow in flows if denies(flow))
    owners = {of_port(endpoint.id, direction) for direction in TrafficDirection}
    numbers = {number.number for number in engine.view.numbers(METER) if number.owner in owners}
    meters = await connection.dump_meter_stats()
    return {
        **await dropped_at(connection, ofport),
        "denied_by_default": denied,
        "denied_for_ports": len(engine.view.members("policy", endpoint.policy)) if endpoint.policy else 0,
        "too_fast": sum(meter.n_dropped_packets for meter in meters if meter.meter_id in numbers),
    }


async def dropped_at(connection: OpenFlowConnection, ofport: int) -> dict[str, int]:
    """Return the packets that the flows of a port have dropped, by reason."""
    flows = await connection.dump_flows(match=match(in_port=ofport))
    packets = {actual(flow).key: flow.n_packets for flow in flows}
    return {reason: packets.get(flow(ofport).key, 0) for reason, flow in OF_PORT.items()}


def denies(flow: FlowStats) -> bool:
    """Whether a flow of a policy drops; it may have actions all the same, for a log or an observer."""
    return flow.table in ADMIT and not flow.instructions.endswith(ADMIT[Table(flow.table)])
