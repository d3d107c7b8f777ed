"""The switch in memory does what a real Open vSwitch does with the same modifications."""

from collections.abc import Sequence
from typing import Protocol

import pytest

from plait.agent.switch.flows import actual, carry_out
from plait.flows.flow import Flow, Group, Meter, flow
from plait.net.ovs.openflow import OpenFlowConnection
from plait.reconcile.switch import (
    DeleteFlow,
    DeleteGroup,
    DeleteMeter,
    Mod,
    PutFlow,
    PutGroup,
    PutMeter,
)
from plait.wire.openflow.actions import apply, goto, group, instructions, meter, output
from plait.wire.openflow.mods import GroupType, MeterFlag, bucket, drop_band
from plait.wire.openflow.oxm import match

from .fake_switch import FakeSwitch

ONE = flow(10, 5, match(eth_dst=1), apply(output(1)))
TWO = flow(10, 5, match(eth_dst=2), apply(group(3)))
TWO_OTHERWISE = Flow(TWO.key, goto(20))
METERED = flow(0, 5, match(eth_dst=3), instructions(meter(1000), goto(10)))
SLOW, FAST = (
    Meter(1000, MeterFlag.KBPS | MeterFlag.BURST, drop_band(rate, burst=25)) for rate in (20_000, 1_000_000)
)
THREE = Group(3, GroupType.ALL, bucket(output(1)))
THREE_OTHERWISE = Group(3, GroupType.ALL, bucket(output(2)) + bucket(output(1)))


class RealSwitch(Protocol):
    def bridge(self) -> str: ...

    def openflow(self, bridge: str) -> str: ...


@pytest.mark.parametrize(
    ("portions", "is_refused"),
    [
        pytest.param(
            [[PutFlow(ONE, 7)], [PutFlow(Flow(ONE.key, b""), 8)]], False, id="a flow is replaced whole"
        ),
        pytest.param([[PutFlow(ONE, 7)], [PutFlow(ONE, 8)]], False, id="a cookie alone is replaced"),
        pytest.param([[PutFlow(ONE, 7)], [PutFlow(ONE, 7), DeleteFlow(ONE.key)]], False, id="order counts"),
        pytest.param([[DeleteFlow(ONE.key), DeleteGroup(3)]], False, id="what is not there is removed"),
        pytest.param(
            [[PutGroup(THREE), PutFlow(TWO, 1)], [PutGroup(THREE_OTHERWISE)]], False, id="a group changes"
        ),
        pytest.param(
            [[PutGroup(THREE), PutFlow(TWO, 1)], [DeleteGroup(3)]], False, id="a group takes its flows along"
        ),
        pytest.param(
            [[PutGroup(THREE), PutFlow(TWO, 1)], [PutFlow(TWO_OTHERWISE, 1), DeleteGroup(3)]],
            False,
            id="a flow that left its group stays",
        ),
        pytest.param(
            [[PutFlow(ONE, 7)], [DeleteFlow(ONE.key), PutFlow(TWO, 1)]], True, id="a missing group undoes all"
        ),
        pytest.param([[PutFlow(TWO, 1), PutGroup(THREE)]], True, id="a group has to come first"),
        pytest.param(
            [[PutMeter(SLOW)], [PutFlow(METERED, 1)], [PutMeter(FAST)]], False, id="a meter changes"
        ),
        pytest.param([[PutMeter(SLOW)], [PutMeter(SLOW)]], False, id="a meter is written again"),
        pytest.param(
            [[PutMeter(SLOW)], [PutFlow(METERED, 1)], [DeleteMeter(SLOW.key)]],
            False,
            id="a meter takes its flows along",
        ),
        pytest.param([[DeleteMeter(SLOW.key)]], False, id="a meter that is not there is removed"),
        pytest.param([[PutFlow(METERED, 1)]], True, id="a meter has to come first"),
    ],
)
async def test_a_portion_leaves_the_same_behind(
    ovs: RealSwitch, portions: Sequence[Sequence[Mod]], is_refused: bool
) -> None:
    fake = FakeSwitch()
    real = await OpenFlowConnection.connect(ovs.openflow(ovs.bridge()))
    try:
        for portion in portions:
            reasons = fake.commit(portion)
            assert (await carry_out(real, portion)).keys() == reasons.keys()
        assert bool(reasons) == is_refused
        assert {flow.key: flow for flow in map(actual, await real.dump_flows())} == fake.flows
        groups = {
            desc.group_id: Group(desc.group_id, desc.type, desc.buckets) for desc in await real.dump_groups()
        }
        assert groups == fake.groups
        meters = [Meter(each.meter_id, each.flags, each.bands) for each in await real.dump_meters()]
        assert {meter.key: meter for meter in meters} == fake.meters
    finally:
        await real.close()


async def test_a_meter_that_the_switch_does_not_take_is_refused_with_its_reason(ovs: RealSwitch) -> None:
    real = await OpenFlowConnection.connect(ovs.openflow(ovs.bridge()))
    try:
        no_number = Meter(0, SLOW.flags, SLOW.bands)
        reasons = await carry_out(real, [PutMeter(SLOW), PutMeter(no_number)])
        assert reasons == {1: "OFPMMFC_INVALID_METER"}
        assert [each.meter_id for each in await real.dump_meters()] == [1000]
    finally:
        await real.close()
