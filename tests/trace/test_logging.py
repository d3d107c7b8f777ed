"""Which rule logs a packet, where several of one priority match it. The world is `scene`'s."""

import random
from itertools import permutations

import pytest
from msgspec.structs import replace
from tests.support.tiers import sized
from tests.trace.declared import check
from tests.trace.random_worlds.oracle import Oracle
from tests.trace.random_worlds.tries import Flows, random_tries
from tests.trace.random_worlds.worlds import random_world
from tests.trace.scenes.scene import A, B, switch, world

from plait.compile import compile_all
from plait.diagnose.path import trace_path
from plait.flows import packet as packets
from plait.flows import trace
from plait.flows.address_numbers import mac_number
from plait.flows.connection import ANSWER, FIRST, LATER, State
from plait.flows.flow import Flow
from plait.flows.pipeline import ASIDE, Table
from plait.flows.punt import Punt
from plait.model.entities import Port
from plait.model.security.policy import Action, Direction, Group, Logged, Protocol, Rule
from plait.model.view.numbering import renumber
from plait.model.view.records import Change

LOG_TABLES = {Table.EGRESS_LOG, Table.INGRESS_LOG}
GROUP = Group(id="g", name="g", ingress=Action.ALLOW)
directions = pytest.mark.parametrize("direction", Direction)
actions = pytest.mark.parametrize("action", Action)


@pytest.fixture(autouse=True)
def _follow_the_log(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(trace, "ASIDE", {*ASIDE} - LOG_TABLES)
    monkeypatch.setattr(trace, "_LOGGED", ())


def logged(rules: list[dict], direction: Direction, action: Action, *, group=GROUP, state: State = FIRST):
    """Return the rules that log a's packet to b's port 80. Each rule is named by its index."""
    view = world()
    records = [group, *(replace(view.get(Port, name), groups=("g",)) for name in "ab")]
    for index, fields in enumerate(rules):
        records.append(
            Rule(id=f"{index}", name=f"r{index}", group="g", direction=direction, action=action, **fields)
        )
    view.apply(renumber(view, view.apply([Change(type(each), each.id, each) for each in records])))
    compiler = compile_all(view)
    for key, entry in compiler.flows.items():
        check(Flow(key, entry.instructions))
    packet, sender = packets.tcp(mac_number(A.mac), mac_number(B.mac), A.ip, B.ip, 80), A
    if state is ANSWER:
        packet, sender = packets.answer(packet, mac_number(B.mac), mac_number(A.mac)), B
    ends = switch(compiler).trace(packet, sender.ofport, state=state).ends
    assert any(isinstance(end, trace.Delivered) for end in ends) == (action is Action.ALLOW)
    notes = (end.userdata for end in ends if isinstance(end, trace.Punted) and end.userdata[0] == Punt.LOG)
    return [rules[int(note[1:])] for note in notes if b"/" not in note]


ANY, TCP = {}, {"protocol": Protocol.TCP}
NEAR = {**TCP, "cidr": "10.0.0.0/24"}
LOW, HTTP = {**TCP, "ports": (0, 1023)}, {**TCP, "ports": (80, 80)}
BY_SPECIFICITY = [ANY, TCP, {**TCP, "cidr": "10.0.0.0/8"}, NEAR, LOW, HTTP]


@directions
@actions
def test_a_logging_rule_logs_beside_a_silent_one(direction: Direction, action: Action) -> None:
    for one, silent in permutations((ANY, NEAR, HTTP), 2):
        logging = {**one, "log": True}
        assert logged([logging, silent], direction, action) == [logging]


@directions
def test_the_most_specific_rule_is_logged(direction: Direction) -> None:
    for count in range(1, len(BY_SPECIFICITY) + 1):
        rules = BY_SPECIFICITY[:count]
        assert logged(rules, direction, Action.ALLOW, group=replace(GROUP, log=Logged.ALL)) == rules[-1:]


@directions
@actions
def test_a_rule_logs_only_its_own_packets_and_only_if_its_rank_decides(direction, action) -> None:
    other_port, elsewhere = {**TCP, "ports": (81, 81), "log": True}, {"cidr": "10.9.0.0/16", "log": True}
    assert logged([other_port, elsewhere, ANY], direction, action) == []
    higher = [{**ANY, "priority": 1}, {**other_port, "priority": 1}]
    assert logged([{**HTTP, "log": True}, *higher], direction, action) == []


@directions
def test_rules_about_a_group_log_only_for_its_members(direction: Direction) -> None:
    members = {**TCP, "remote_group": "g", "log": True}
    assert logged([members, {**HTTP, "remote_group": "g"}], direction, Action.ALLOW) == [members]
    strangers = {**HTTP, "remote_group": "other", "log": True}
    assert logged([strangers, TCP], direction, Action.ALLOW) == []
    assert logged([strangers, {**TCP, "remote_group": "g"}], direction, Action.ALLOW) == []


@directions
@pytest.mark.parametrize("state", [LATER, ANSWER])
def test_later_packets_are_logged_only_if_denied(direction: Direction, state: State) -> None:
    rule = {**HTTP, "log": True}
    assert logged([rule, TCP], direction, Action.ALLOW, state=state) == []
    assert logged([rule, TCP], direction, Action.DENY, state=state) == [rule]


@directions
def test_a_stateless_group_logs_each_packet(direction: Direction) -> None:
    rule, stateless = {**HTTP, "log": True}, replace(GROUP, stateful=False)
    assert logged([rule, TCP], direction, Action.ALLOW, group=stateless, state=LATER) == [rule]


@pytest.mark.ci
def test_no_packet_of_a_random_world_matches_two_flows_of_one_priority_in_the_log() -> None:
    """The strict tables of `conftest.py` would fail this test."""
    matched = set()
    for seed in range(sized(300, quick=30)):
        drawn = random_world(seed)
        oracle = Oracle(drawn)
        flows = Flows(drawn, oracle)
        for attempt in random_tries(drawn, oracle, random.Random(seed), 16):
            sender = flows.sender(attempt)
            path = trace_path(flows.site, sender.host, sender.id, flows.packet(attempt))
            matched |= {step.table for leg in path.legs for step in leg.steps if step.flow}
    assert matched >= LOG_TABLES
