"""The switch's flows, groups and meters, kept as the compiler wants them.

    gate open? --> connect --> monitor --> dump --> differences --> atomic bundles --> wait for work
                                  |                                                        ^
                                  +--> changed by another program -------------------------+

Rule 1: only differences to the switch's state are sent: none after a restart with unchanged state.
Rule 2: a portion is confirmed by the switch before it counts.
Rule 3: an empty switch gets the flows first that packets wait for, and no portion counts until it has all.
"""

from collections.abc import Mapping, Sequence
from functools import partial
from time import monotonic
from typing import TypeGuard

import structlog

from plait.agent.engine import Engine
from plait.agent.faults import STARTING
from plait.agent.part import ConnectionPart, Part, Parts
from plait.agent.switch.access import SwitchAccess, SwitchLink, version_problem
from plait.compile import COOKIE_MARK, Touched
from plait.flows.flow import Flow, Group, Meter, flow_key
from plait.flows.pipeline import Table, table_name
from plait.intent.errors import counted
from plait.net.ovs.openflow import OpenFlowConnection
from plait.net.ovs.openflow_link import EventsLost, SwitchRefused, SwitchUnavailable
from plait.reconcile.refill import REFILL_FLOWS, REFILL_METER, can_wait
from plait.reconcile.switch import (
    ActualFlow,
    DeleteFlow,
    DeleteGroup,
    DeleteMeter,
    Mod,
    PutFlow,
    PutGroup,
    PutMeter,
)
from plait.runtime.retry import Reconnect, Retry
from plait.runtime.tasks import until_one_ends, wait_until
from plait.wire.openflow.messages import ForeignGroupChange
from plait.wire.openflow.mods import FlowCommand, FlowMod, GroupCommand, GroupMod, MeterCommand, MeterMod
from plait.wire.openflow.monitor import ForeignFlowChange, MonitorResumed
from plait.wire.openflow.multipart import FlowStats
from plait.wire.openflow.packets import PacketIn

log = structlog.get_logger("plait.flows")

COMPONENT = "switch flows"
RESTART_S = 60.0
"""How long a restart of the switch may take, and still get its flows at once."""
FIRST_REFUSAL_RETRY_S, LAST_REFUSAL_RETRY_S = 2.0, 120.0
SHOWN = 3
REFILL_PORTIONS = 2
"""An empty switch that needs no more portions than these gets its flows in the usual order."""
TEXT_MAX = 500
"""How many characters of a flow or group are logged."""

_ADD = FlowCommand.ADD
_EXISTS = "OFPMMFC_METER_EXISTS"


class FlowProgramming(Part):
    """Programs the switch in portions of `portion` changes, and notifies `parts` of each step."""

    is_vital = True

    def __init__(
        self, engine: Engine, parts: Parts, switch: SwitchLink, access: SwitchAccess, *, portion: int
    ) -> None:
        self._engine = engine
        self._parts = parts
        self._switch = switch
        self._access = access
        self._portion = portion
        self._retry = Retry(first_s=FIRST_REFUSAL_RETRY_S, last_s=LAST_REFUSAL_RETRY_S)
        self._retry_at: float | None = None
        self._dump_wanted = False
        self._foreign: list[tuple[str, Flow]] = []
        self._since_dump: list[ForeignFlowChange] | None = None
        self.repaired = 0
        engine.faults.set_state(COMPONENT, STARTING)

    async def run(self) -> None:
        """Run for ever, through restarts of the switch."""
        await self._engine.gate.opened()
        async for reconnect in Reconnect(eager_s=RESTART_S if self._access.is_local else 0):
            try:
                connection = await self._access.bridge()
                try:
                    if reason := version_problem((await connection.describe()).software):
                        await self._leave_alone(connection, reason)
                    else:
                        reconnect.connected()
                        await self._serve(connection)
                finally:
                    self._switch.connection = None
                    self._engine.switch.failed()
                    await connection.close()
                reason = "the switch closed the connection"
            except (SwitchUnavailable, SwitchRefused) as error:
                reason = str(error)
            self._engine.faults.set_state(COMPONENT, reason)
            self._parts.notify(ConnectionPart, lambda part: part.switch_lost())
            if reconnect.is_new(reason):
                log.warning("switch lost, connecting again", reason=reason)

    async def _leave_alone(self, connection: OpenFlowConnection, reason: str) -> None:
        """Change nothing on this switch until it exits, because another version may replace it."""
        log.error("switch can't be used", reason=reason)
        self._engine.faults.set_state(COMPONENT, reason)
        for part in self._parts.of(ConnectionPart):
            part.stuck(reason)
        async for _ in connection.events():
            pass

    async def _serve(self, connection: OpenFlowConnection) -> None:
        for part in self._parts.of(ConnectionPart):
            await part.prepare(connection)
        await connection.monitor()
        self._dump_wanted = True
        await until_one_ends(self._undo_foreign_changes(connection), self._program(connection))

    async def _program(self, connection: OpenFlowConnection) -> None:
        while True:
            # A new fail mode or controller empties the bridge, and the switch reports the flows alone.
            if self._foreign and len(await connection.dump_meters()) < len(self._engine.compiler.meters):
                self._dump_wanted = True
            self._log_foreign()
            if self._dump_wanted:
                self._dump_wanted = False
                await self._compare_with_switch(connection)
            while mods := self._engine.switch.take(self._portion):
                self._engine.switch_rests.clear()
                try:
                    await self._commit(connection, mods)
                finally:
                    self._engine.switch_rests.set()
            self._engine.faults.set_state(COMPONENT, state := self._refusals() or "ok")
            self._parts.notify(ConnectionPart, lambda part: part.serving(state))
            self._notify_confirmed()
            await self._wait_for_work()

    async def _wait_for_work(self) -> None:
        """Return at a change, or when refused entries are due again: a full table gets room silently."""
        switch, now = self._engine.switch, monotonic()
        if not switch.refusals:
            self._retry_at = None
            self._retry.succeeded()
        elif self._retry_at is None:
            self._retry_at = now + self._retry.next_delay_s()
        await wait_until(self._engine.work, self._retry_at)
        self._engine.work.clear()
        if self._retry_at is not None and monotonic() >= self._retry_at:
            self._retry_at = None
            switch.try_again(set(switch.refusals))

    async def _compare_with_switch(self, connection: OpenFlowConnection) -> None:
        """Compare the switch's flows, groups and meters with the desired ones."""
        # The answer replaces the known state, but may lack foreign changes made while the switch answers. So
        # these are collected, and applied again afterwards.
        self._since_dump = []
        try:
            expected = len(self._engine.compiler.flows)
            flows = unlearned(await connection.dump_many_flows(expected, self._compact))
            groups, meters = await groups_and_meters(connection)
            if not flows and expected > REFILL_PORTIONS * self._portion:
                differences = await self._begin_refill(connection, groups, meters)
            else:
                differences = self._engine.switch.dumped(flows, groups, meters)
        finally:
            foreign, self._since_dump = self._since_dump, None
        for event in foreign:
            self._repair_flow(event)
        if self._switch.connection is None:
            self._switch.connection = connection
            self._parts.notify(ConnectionPart, lambda part: part.switch_connected())
        log.info(
            "switch connected",
            flows=len(flows),
            groups=len(groups),
            meters=len(meters),
            differences=len(differences.flows) + len(differences.groups) + len(differences.meters),
        )

    def _compact(self, stats: FlowStats) -> ActualFlow:
        """Return a dumped flow that shares its values with the desired one, if these are equal.

        The process would keep the memory that a whole dump takes.
        """
        flow = actual(stats)
        desired = self._engine.compiler.flows.get(flow.key)
        if desired is None or (desired.instructions, desired.cookie) != (flow.instructions, flow.cookie):
            return flow
        return ActualFlow(flow.key, desired.instructions, desired.cookie)

    async def _begin_refill(
        self, connection: OpenFlowConnection, groups: list[Group], meters: list[Meter]
    ) -> Touched:
        """Put the scaffold into an empty switch, and postpone the flows that can wait."""
        refusals = await carry_out(connection, [PutMeter(REFILL_METER)])
        refusals = refusals or await carry_out(
            connection, [PutFlow(flow, COOKIE_MARK) for flow in REFILL_FLOWS]
        )
        scaffold = [ActualFlow(flow.key, flow.instructions, COOKIE_MARK) for flow in REFILL_FLOWS]
        dumped = partial(self._engine.switch.dumped, scaffold, groups, [*meters, REFILL_METER])
        return dumped() if refusals else dumped(can_wait=can_wait(self._engine.view))

    async def _commit(self, connection: OpenFlowConnection, mods: Sequence[Mod]) -> None:
        reasons = await carry_out(connection, mods)
        if not reasons:
            self._switch.sent += len(mods)
            self._engine.switch.committed()
            log.debug("flows applied", mods=len(mods))
            for question in [
                packet for part in self._parts.of(ConnectionPart) for packet in part.answerable()
            ]:
                await connection.packet_out(question.frame, question.actions, question.in_port)
            if self._engine.switch.in_step(flow.key for flow in REFILL_FLOWS):
                self._notify_confirmed()
            return
        for index, reason in list(reasons.items())[:SHOWN]:
            log.error("switch refuses a flow", flow=_mod_text(mods[index])[:TEXT_MAX], reason=reason)
        self._engine.switch.refused(reasons)

    def _notify_confirmed(self) -> None:
        self._parts.notify(Part, lambda part: part.confirmed())

    async def _undo_foreign_changes(self, connection: OpenFlowConnection) -> None:
        """Log and undo changes that other programs make to our flows."""
        async for event in connection.events():
            match event:
                case ForeignFlowChange() if event.table != Table.AFFINITY:
                    self._repair_flow(event)
                case ForeignGroupChange():
                    log.warning(
                        "groups or meters changed by somebody else, comparing everything", number=event.number
                    )
                    self.repaired += 1
                    self._compare_again()
                case PacketIn():
                    await self._parts.punts.take(connection, event)
                case MonitorResumed() | EventsLost():
                    log.warning("flow monitor missed changes by another program, resynchronizing the switch")
                    self._compare_again()
                case _:
                    pass

    def _compare_again(self) -> None:
        self._dump_wanted = True
        self._engine.work.set()

    def _repair_flow(self, event: ForeignFlowChange) -> None:
        if self._since_dump is not None:
            self._since_dump.append(event)
            return
        key = flow_key(event.table, event.priority, event.match)
        now = None if event.kind == "removed" else ActualFlow(key, event.instructions, event.cookie)
        if self._engine.switch.changed_by_others(key, now):
            self.repaired += 1
            self._foreign.append((event.kind, Flow(key, event.instructions)))
            self._engine.work.set()

    def _log_foreign(self) -> None:
        """Log many foreign changes in one line: a program that deletes all flows must not fill the log."""
        if not self._foreign:
            return
        first = self._foreign[:SHOWN]
        shown = [f"{kind} in {table_name(flow.table)}: {flow}"[:TEXT_MAX] for kind, flow in first]
        log.warning("flows changed by somebody else, repairing", count=len(self._foreign), first=shown)
        self._foreign.clear()

    def _refusals(self) -> str:
        """Return the refused flows and failed objects, with a reason; "" if there are none."""
        refusals, failures = self._engine.switch.refusals, self._engine.compiler.failures
        problems = []
        if refusals:
            reason = next(iter(refusals.values())).reason
            problems.append(f"the switch refuses {counted(len(refusals), 'flow')}: {reason}")
        if failures:
            reason = min(failures.values())
            problems.append(f"OpenFlow's limits are exceeded by {counted(len(failures), 'object')}: {reason}")
        return "; ".join(problems)


def _mod_text(mod: Mod) -> str:
    match mod:
        case PutFlow(flow):
            return str(flow)
        case PutGroup(group):
            return str(group)
        case DeleteFlow(key):
            return f"delete {Flow(key, b'')}"
        case DeleteGroup(id):
            return f"delete group {id}"
        case PutMeter(meter):
            return str(meter)
        case DeleteMeter(key):
            return f"delete meter {key.id}"


def actual(stats: FlowStats) -> ActualFlow:
    """A flow as the switch printed it, by its key."""
    return ActualFlow(flow_key(stats.table, stats.priority, stats.match), stats.instructions, stats.cookie)


def unlearned(flows: list[ActualFlow]) -> list[ActualFlow]:
    """Return the flows without those that the switch has added itself (`apps/affinity.py`)."""
    learned = Table.AFFINITY.value
    return [flow for flow in flows if flow.key[0] != learned]


async def groups_and_meters(connection: OpenFlowConnection) -> tuple[list[Group], list[Meter]]:
    """Return those that the switch has."""
    groups = [Group(group.group_id, group.type, group.buckets) for group in await connection.dump_groups()]
    return groups, [
        Meter(meter.meter_id, meter.flags, meter.bands) for meter in await connection.dump_meters()
    ]


async def carry_out(connection: OpenFlowConnection, mods: Sequence[Mod]) -> Mapping[int, str]:
    """Carry out a portion; by index, why the switch refuses a modification where it does.

    If it refuses some, the result of the others is unknown. Raises SwitchUnavailable.
    """
    if _are_meters(mods):
        return await _set_meters(connection, mods)
    errors = await connection.commit([encoded(mod) for mod in mods])
    reasons = {error.index: error.text for error in errors if error.index is not None}
    if errors and not reasons:
        raise SwitchUnavailable(connection.target, f"a bundle failed without naming a flow: {errors[0].text}")
    return reasons


def encoded(mod: Mod) -> FlowMod | GroupMod:
    """Return the OpenFlow message for a modification of a flow or group. All of them are idempotent."""
    match mod:
        case PutFlow():  # Captures and keywords would slow down bulk work.
            flow = mod.flow
            return FlowMod(_ADD, flow.table, flow.priority, mod.cookie, 0, flow.match, flow.instructions)
        case DeleteFlow(key):
            gone = Flow(key, b"")
            return FlowMod(FlowCommand.DELETE_STRICT, gone.table, gone.priority, match=gone.match)
        case PutGroup(group):
            return GroupMod(GroupCommand.ADD_OR_MODIFY, group.id, group.type, group.buckets)
        case DeleteGroup(id):
            return GroupMod(GroupCommand.DELETE, id)
        case PutMeter() | DeleteMeter():
            raise ValueError(f"{mod} is no part of bundles")


def _are_meters(mods: Sequence[Mod]) -> TypeGuard[Sequence[PutMeter | DeleteMeter]]:
    return all(isinstance(mod, PutMeter | DeleteMeter) for mod in mods)


async def _set_meters(
    connection: OpenFlowConnection, mods: Sequence[PutMeter | DeleteMeter]
) -> dict[int, str]:
    """There is no "add, or modify" of a meter, so both are sent, and one of them may be refused."""
    sent: list[MeterMod] = []
    of_mod: list[int] = []
    for index, mod in enumerate(mods):
        for command in _meter_mods(mod):
            of_mod.append(index)
            sent.append(command)
    errors = {error.index: error.text for error in await connection.send(sent) if error.index is not None}
    reasons: dict[int, str] = {}
    for position, text in sorted(errors.items()):
        is_done = sent[position].command == MeterCommand.ADD and position + 1 not in errors
        if not is_done and reasons.get(of_mod[position], _EXISTS) == _EXISTS:
            reasons[of_mod[position]] = text
    return reasons


def _meter_mods(mod: PutMeter | DeleteMeter) -> tuple[MeterMod, ...]:
    if isinstance(mod, DeleteMeter):
        return (MeterMod(MeterCommand.DELETE, mod.key.id),)
    meter = mod.meter
    both = (MeterCommand.ADD, MeterCommand.MODIFY)
    return tuple(MeterMod(command, meter.id, meter.flags, meter.bands) for command in both)
