"""Tuple space search finds what a search through all flows finds."""

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from tests.support.tiers import sized

from plait.flows.flow import Flow, flow
from plait.flows.lookup import FlowTable
from plait.flows.packet import Packet
from plait.flows.trace import Delivered, Switch
from plait.wire.openflow.actions import apply, conjunction, output
from plait.wire.openflow.oxm import decode_match, match

numbers = st.integers(0, 3)
conditions = st.one_of(numbers, st.tuples(numbers, numbers))
matches = st.fixed_dictionaries({}, optional={"reg0": conditions, "eth_dst": conditions, "in_port": numbers})
packets = st.fixed_dictionaries({}, optional={"reg0": numbers, "eth_dst": numbers, "in_port": numbers})


def matching(each: Flow, fields: dict[str, int]) -> bool:
    for name, value in decode_match(each.match).items():
        exact, mask = value if isinstance(value, tuple) else (value, -1)
        if fields.get(name, 0) & mask != exact:
            return False
    return True


@settings(max_examples=sized(200), deadline=None)
@example([{"reg0": 0, "in_port": 0}, {}, {"reg0": 0, "in_port": 1}], {})
@given(st.lists(matches, max_size=12, unique_by=str), packets)
def test_the_flow_with_the_highest_priority_is_found(
    wanted: list[dict[str, int]], fields: dict[str, int]
) -> None:
    flows = [flow(0, priority, match(**fields), b"") for priority, fields in enumerate(wanted, 1)]
    expected = max(
        (each for each in flows if matching(each, fields)), key=lambda each: each.priority, default=None
    )
    assert FlowTable(reversed(flows)).lookup(fields) == expected
    assert FlowTable(flows).lookup(fields) == expected


def test_an_empty_table_is_a_miss() -> None:
    assert FlowTable([]).lookup({"in_port": 1}) is None


BY_PORT = flow(0, 10, match(in_port=1), apply(output(2)))
BY_MAC = flow(0, 10, match(eth_dst=5), apply(output(3)))
TO_MAC = Packet({"eth_dst": 5}, 64)


def test_a_test_fails_when_its_packet_matches_two_flows_of_one_priority() -> None:
    with pytest.raises(pytest.fail.Exception, match="a packet matches two flows of one priority"):
        Switch([BY_PORT, BY_MAC], []).trace(TO_MAC, 1)


def test_the_simulator_of_commands_picks_one_of_two_such_flows() -> None:
    assert FlowTable([BY_PORT, BY_MAC]).lookup({"in_port": 1, "eth_dst": 5}) in (BY_PORT, BY_MAC)


@pytest.mark.parametrize(
    "others",
    [
        [Flow(BY_MAC.key, BY_PORT.instructions)],
        [Flow(BY_MAC.key, apply(conjunction(1, 1, 2)))],
        [flow(0, 10, match(eth_dst=6), b"")],
        [flow(0, 9, match(in_port=1), b""), flow(0, 9, match(eth_dst=5), apply(output(3)))],
    ],
    ids=["equal actions", "a clause", "no match", "a lower priority"],
)
def test_an_overlap_is_allowed_where_it_decides_nothing(others: list[Flow]) -> None:
    (end,) = Switch([BY_PORT, *others], []).trace(TO_MAC, 1).ends
    assert isinstance(end, Delivered)
    assert end.ofport == 2
