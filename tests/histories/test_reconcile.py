"""The switch reaches the desired state after any faults, and has every flow that counts as in step."""

from collections.abc import Sequence

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule
from tests.support.tiers import sized

from plait.compile import Compiler, FlowEntry, GroupEntry, MeterEntry, Touched
from plait.flows.flow import Flow, Group, Meter, MeterKey, flow
from plait.flows.pipeline import Table
from plait.model.view.records import Change, Key
from plait.model.view.view import View
from plait.reconcile.refill import can_wait
from plait.reconcile.switch import (
    ActualFlow,
    DeleteFlow,
    DeleteGroup,
    DeleteMeter,
    Mod,
    PutFlow,
    PutGroup,
    PutMeter,
    SwitchState,
    key_of,
)
from plait.wire.openflow.actions import apply, instructions, meter, output
from plait.wire.openflow.actions import group as to_group
from plait.wire.openflow.mods import GroupType, MeterFlag, bucket, drop_band
from plait.wire.openflow.oxm import match

from .fake_switch import FakeSwitch, meters_of
from .worlds import ME, batches, full_world

FOREIGN = ActualFlow(flow(30, 7, match(eth_dst=7), b"").key, b"", 99)


class Reconciling(RuleBasedStateMachine):
    """A compiler that follows a world, a switch, and what stands between them."""

    def __init__(self) -> None:
        super().__init__()
        self.view = View(ME)
        self.compiler = Compiler(self.view)
        self.actual = FakeSwitch()
        self.state = SwitchState(self.compiler.flows, self.compiler.groups, self.compiler.meters)
        self.flight: Sequence[Mod] = ()

    @initialize(is_full=st.booleans())
    def begin(self, is_full: bool) -> None:
        self.state.desired_changed(self.compiler.update_all())
        if is_full:
            self.change(full_world())

    @rule(batch=batches)
    def change(self, batch: list[Change]) -> None:
        self.state.desired_changed(self.compiler.update(self.view.apply(batch)))

    @precondition(lambda self: not self.flight)
    @rule(limit=st.integers(1, 40))
    def take(self, limit: int) -> None:
        self.flight = self.state.take(limit)
        assert len(self.flight) <= limit
        assert len({key_of(mod) for mod in self.flight}) == len(self.flight)
        for mod in self.flight:
            if isinstance(mod, DeleteMeter) and not self.state.refusals:
                assert not any(mod.key in meters_of(Flow(*each)) for each in self._actual_flows())

    @precondition(lambda self: self.flight)
    @rule()
    def commit(self) -> None:
        reasons = self.actual.commit(self.flight)
        if reasons:
            self.state.refused(reasons)
        else:
            self.state.committed()
        self.flight = ()

    @precondition(lambda self: self.flight)
    @rule(is_applied=st.booleans())
    def fail(self, is_applied: bool) -> None:
        if is_applied:
            self.actual.commit(self.flight)
        self.state.failed()
        self.flight = ()

    @precondition(lambda self: self.flight)
    @rule(data=st.data(), others_applied=st.booleans())
    def refuse(self, data: st.DataObject, others_applied: bool) -> None:
        """A switch removes what it has; only what it does not have it may refuse to remove."""
        stands: set[Mod] = {*map(DeleteFlow, self.actual.flows), *map(DeleteGroup, self.actual.groups)}
        stands |= set(map(DeleteMeter, self.actual.meters))
        refusable = [index for index, mod in enumerate(self.flight) if mod not in stands]
        reasons = {data.draw(st.sampled_from(refusable)): "not today"} if refusable else {}
        if others_applied:
            self.actual.commit([mod for index, mod in enumerate(self.flight) if index not in reasons])
        self.state.refused(reasons)
        self.flight = ()

    @precondition(lambda self: self.actual.flows)
    @rule(data=st.data(), change=st.sampled_from(["remove", "replace", "mark"]))
    def somebody_changes_a_flow(self, data: st.DataObject, change: str) -> None:
        key = data.draw(st.sampled_from(sorted(self.actual.flows)))
        before = self.actual.flows.pop(key)
        now = None
        if change != "remove":
            instructions = apply(output(77)) if change == "replace" else before.instructions
            self.actual.flows[key] = now = ActualFlow(key, instructions, 5)
        assert self.state.changed_by_others(key, now) == (not self._is_desired(key))

    @rule()
    def somebody_adds_a_flow(self) -> None:
        self.actual.flows[FOREIGN.key] = FOREIGN
        assert self.state.changed_by_others(FOREIGN.key, FOREIGN)

    @rule(id=st.integers(1, 4), is_removed=st.booleans())
    def somebody_changes_a_group(self, id: int, is_removed: bool) -> None:
        group = Group(id, GroupType.ALL, bucket(output(78)))
        self.actual.commit([DeleteGroup(id) if is_removed else PutGroup(group)])
        self.restart()

    @rule(id=st.integers(1000, 1003), is_removed=st.booleans())
    def somebody_changes_a_meter(self, id: int, is_removed: bool) -> None:
        meter = Meter(id, MeterFlag.KBPS | MeterFlag.BURST, drop_band(7, burst=7))
        self.actual.commit([DeleteMeter(meter.key) if is_removed else PutMeter(meter)])
        self.restart()

    @rule()
    def restart(self) -> None:
        """The agent, or the connection: all that is known comes from the switch."""
        self.flight = ()
        self.state.dumped(*self.actual.dump())

    @rule()
    def the_switch_restarts(self) -> None:
        self.flight, self.actual = (), FakeSwitch()
        self.state.dumped(*self.actual.dump(), can_wait=can_wait(self.view))

    @precondition(lambda self: self.compiler.flows)
    @rule(data=st.data())
    def a_packet_misses_a_flow(self, data: st.DataObject) -> None:
        self.state.hasten([data.draw(st.sampled_from(sorted(self.compiler.flows)))])

    @invariant()
    def what_is_in_step_is_on_the_switch(self) -> None:
        for key in self.actual.flows.keys() | self.compiler.flows:
            if not self._is_desired(key):
                assert not self.state.in_step((key,))
        for id in self.actual.groups.keys() | self.compiler.groups:
            if self._has_group(id) != self._wants_group(id):
                assert not self.state.in_step((id,))
        meters = self._desired_meters()
        for metered in self.actual.meters.keys() | meters:
            if self.actual.meters.get(metered) != meters.get(metered):
                assert not self.state.in_step((metered,))

    @invariant()
    def meters_travel_alone(self) -> None:
        assert len({isinstance(mod, PutMeter | DeleteMeter) for mod in self.flight}) <= 1

    @invariant()
    def what_counts_as_done_is_done(self) -> None:
        if not self.state.pending and not self.state.refusals:
            self._assert_equal()

    def teardown(self) -> None:
        self.restart()
        while mods := self.state.take(7):
            assert not self.actual.commit(mods)
            self.state.committed()
        self._assert_equal()
        assert not self.state.dumped(*self.actual.dump()).flows
        assert not self.state.take(1)

    def _is_desired(self, key: bytes) -> bool:
        return self.actual.flows.get(key) == self._desired(key)

    def _desired(self, key: bytes) -> ActualFlow | None:
        entry = self.compiler.flows.get(key)
        return None if entry is None else ActualFlow(key, entry.instructions, entry.cookie)

    def _desired_meters(self) -> dict[MeterKey, Meter]:
        return {key: entry.meter for key, entry in self.compiler.meters.items()}

    def _actual_flows(self) -> list[tuple[bytes, bytes]]:
        return [(key, each.instructions) for key, each in self.actual.flows.items()]

    def _has_group(self, id: int) -> Group | None:
        return self.actual.groups.get(id)

    def _wants_group(self, id: int) -> Group | None:
        entry = self.compiler.groups.get(id)
        return None if entry is None else entry.group

    def _assert_equal(self) -> None:
        assert self.actual.flows == {key: self._desired(key) for key in self.compiler.flows}
        assert self.actual.groups == {id: entry.group for id, entry in self.compiler.groups.items()}
        assert self.actual.meters == self._desired_meters()


TestReconciling = Reconciling.TestCase
TestReconciling.settings = settings(max_examples=sized(60), stateful_step_count=25, deadline=None)

OWNER = Key("switch", "")
ONE = flow(10, 1, match(eth_type=0x0806), apply(output(1)))


def test_a_refusal_of_what_is_no_longer_desired_is_forgotten() -> None:
    flows = {ONE.key: FlowEntry(ONE.instructions, 1, OWNER)}
    state = SwitchState(flows, {}, {})
    state.desired_changed(Touched({ONE.key}, set()))
    state.take(10)
    flows[ONE.key] = FlowEntry(b"", 1, OWNER)
    state.desired_changed(Touched({ONE.key}, set()))
    state.refused({0: "output port 1 does not exist"})
    assert not state.refusals
    assert state.take(10) == (PutFlow(Flow(ONE.key, b""), 1),)
    state.committed()
    assert state.in_step((ONE.key,))


def test_refused_flow_is_not_sent_again_until_its_desired_state_changes() -> None:
    flows = {ONE.key: FlowEntry(ONE.instructions, 1, OWNER)}
    state = SwitchState(flows, {}, {})
    state.desired_changed(Touched({ONE.key}, set()))
    state.take(10)
    state.refused({0: "output port 1 does not exist"})
    assert not state.in_step((ONE.key,))
    assert state.take(10) == ()
    assert state.pending == 0
    flows[ONE.key] = FlowEntry(b"", 1, OWNER)
    state.desired_changed(Touched({ONE.key}, set()))
    assert state.take(10) == (PutFlow(Flow(ONE.key, b""), 1),)


def test_a_removal_that_is_refused_is_no_refusal_and_not_tried_again() -> None:
    flows: dict[bytes, FlowEntry] = {}
    state = SwitchState(flows, {}, {})
    state.desired_changed(Touched({ONE.key}, set()))
    assert state.take(10) == (DeleteFlow(ONE.key),)
    state.refused({0: "no such port"})
    assert not state.refusals
    assert state.pending == 0
    assert state.take(10) == ()


def test_a_flow_that_was_refused_for_want_of_its_group_is_tried_again_with_another_group() -> None:
    sends = flow(10, 1, match(), apply(to_group(3)))
    flows = {sends.key: FlowEntry(sends.instructions, 1, OWNER)}
    bad, good = (Group(3, GroupType.ALL, bucket(output(number))) for number in (1, 2))
    groups = {3: GroupEntry(bad, OWNER)}
    state = SwitchState(flows, groups, {})
    state.desired_changed(Touched({sends.key}, {3}))
    assert state.take(10) == (PutGroup(bad), PutFlow(sends, 1))
    state.refused({0: "bad output port", 1: "no such group"})
    assert state.take(10) == ()
    groups[3] = GroupEntry(good, OWNER)
    state.desired_changed(Touched(set(), {3}))
    assert state.take(10) == (PutGroup(good), PutFlow(sends, 1))
    state.committed()
    assert state.in_step((sends.key, 3))
    assert not state.refusals


def test_a_portion_adds_from_the_last_table_and_removes_from_the_first() -> None:
    old = [flow(table, 1, match(), b"") for table in (0, 30, 60)]
    new = [flow(table, 2, match(), b"") for table in (0, 30, 60)]
    group = Group(3, GroupType.ALL, bucket(output(1)))
    desired = {each.key: FlowEntry(b"", 1, OWNER) for each in new}
    state = SwitchState(desired, {3: GroupEntry(group, OWNER)}, {})
    state.dumped([ActualFlow(each.key, b"", 1) for each in old], [Group(4, GroupType.ALL, b"")], [])
    first, *puts_and_drops, last = state.take(100)
    assert (first, last) == (PutGroup(group), DeleteGroup(4))
    assert [key_of(mod)[0] for mod in puts_and_drops if isinstance(mod, PutFlow)] == [60, 30, 0]
    assert [key_of(mod)[0] for mod in puts_and_drops if not isinstance(mod, PutFlow)] == [0, 30, 60]


def test_flows_that_other_hosts_need_are_added_last() -> None:
    """However many portions the rest takes."""
    new = [flow(table, priority, match(), b"") for table in (0, Table.PEERS, 30) for priority in range(5)]
    state = SwitchState({each.key: FlowEntry(b"", 1, OWNER) for each in new}, {}, {})
    state.dumped([], [], [])
    tables = []
    while mods := state.take(2):
        tables += [key_of(mod)[0] for mod in mods]
        state.committed()
    assert tables == [30] * 5 + [0] * 5 + [Table.PEERS] * 5


SLOW, FAST = (Meter(1000, MeterFlag.KBPS | MeterFlag.BURST, drop_band(rate, burst=9)) for rate in (1, 2))
LIMITED = flow(0, 1, match(in_port=1), instructions(meter(1000), apply(output(1))))


def test_a_meter_comes_before_the_flows_that_use_it_and_goes_after_them() -> None:
    flows = {LIMITED.key: FlowEntry(LIMITED.instructions, 1, OWNER)}
    meters = {SLOW.key: MeterEntry(SLOW, OWNER)}
    state = SwitchState(flows, {}, meters)
    state.dumped([], [], [])
    assert state.take(100) == (PutMeter(SLOW),)
    state.committed()
    assert state.take(100) == (PutFlow(LIMITED, 1),)
    state.committed()
    flows.clear()
    meters.clear()
    state.desired_changed(Touched({LIMITED.key}, set(), {SLOW.key}))
    assert state.take(100) == (DeleteFlow(LIMITED.key),)
    state.committed()
    assert state.take(100) == (DeleteMeter(SLOW.key),)
    state.committed()
    assert state.pending == 0


def test_a_meter_that_stands_is_not_sent_after_a_restart() -> None:
    flows = {LIMITED.key: FlowEntry(LIMITED.instructions, 1, OWNER)}
    state = SwitchState(flows, {}, {SLOW.key: MeterEntry(SLOW, OWNER)})
    state.dumped([ActualFlow(LIMITED.key, LIMITED.instructions, 1)], [], [SLOW])
    assert state.take(100) == ()
    state.dumped([ActualFlow(LIMITED.key, LIMITED.instructions, 1)], [], [FAST])
    assert state.take(100) == (PutMeter(SLOW),)


def test_a_flow_that_was_refused_for_want_of_its_meter_is_tried_again_with_another_one() -> None:
    flows = {LIMITED.key: FlowEntry(LIMITED.instructions, 1, OWNER)}
    meters = {SLOW.key: MeterEntry(SLOW, OWNER)}
    state = SwitchState(flows, {}, meters)
    state.dumped([], [], [])
    state.take(100)
    state.refused({0: "bad rate"})
    assert state.take(100) == (PutFlow(LIMITED, 1),)
    state.refused({0: "no such meter"})
    assert state.take(100) == ()
    assert not state.in_step((LIMITED.key,))
    assert not state.in_step((SLOW.key,))
    meters[FAST.key] = MeterEntry(FAST, OWNER)
    state.desired_changed(Touched(set(), set(), {FAST.key}))
    assert state.take(100) == (PutMeter(FAST),)
    state.committed()
    assert state.take(100) == (PutFlow(LIMITED, 1),)
    state.committed()
    assert state.in_step((LIMITED.key, FAST.key))
