"""Where packets wait in networks whose endpoints are asked for, and that they then end as in any network."""

import random
from itertools import product

import pytest
from msgspec.structs import replace
from tests.trace.declared import check
from tests.trace.scenes.routed_scene import A2, B2, A, B, Routed, gateway_mac
from tests.trace.scenes.scene import TUNNELS, known, switch
from tests.trace.scenes.service_scene import ADDRESS, MAC, Kept

from plait.compile import compile_all
from plait.flows import packet
from plait.flows.address_numbers import mac_number
from plait.flows.flow import Flow
from plait.flows.pipeline import Table
from plait.flows.trace import Delivered, Dropped, Sent, Trace
from plait.flows.tracker import Tracker
from plait.model.entities import Endpoint, Port, Transport
from plait.model.networks.lookups import LookupKind, OnDemandNetwork, Question
from plait.model.security.policy import Action, Direction, Group, Rule
from plait.model.view.records import Change

ASKING = [Change(OnDemandNetwork, each, OnDemandNetwork(each)) for each in ("web", "db")]
UNKNOWN = [Change(Endpoint, each.name, None) for each in (A2, B2)]
SERVICE = Question("web", LookupKind.SERVICE, "shop")
versions = pytest.mark.parametrize("version", [4, 6])


def ip(endpoint: Routed, version: int) -> str:
    return endpoint.ip if version == 4 else endpoint.ip6


def opened(question: Question) -> Change:
    return Change(Question, question.id, question)


def in_group(endpoint: Routed, group: str) -> Change:
    first = known(endpoint)[0]
    assert isinstance(first.value, Port | Endpoint)
    return replace(first, value=replace(first.value, groups=(group,)))


def denying_foes() -> list[Change]:
    """The port a lets everything pass but packets from and to the group foes."""
    group = Group(id="g", name="g", ingress=Action.ALLOW)
    rules = [
        Rule(id=way, name=way, group="g", direction=way, action=Action.DENY, remote_group="foes")
        for way in Direction
    ]
    return [Change(Group, "g", group), *(Change(Rule, each.id, each) for each in rules), in_group(A, "g")]


def sent(kept: Kept, mac: str, target: str) -> Trace:
    source = A.ip6 if ":" in target else A.ip
    frame = packet.tcp(mac_number(A.mac), mac_number(mac), source, target, 80)
    return switch(kept.compiler).trace(frame, 1, tracker=Tracker())


def received(kept: Kept, source: str) -> Trace:
    target = A.ip6 if ":" in source else A.ip
    frame = packet.tcp(mac_number(A2.mac), mac_number(A.mac), source, target, 80)
    return switch(kept.compiler).trace(frame, TUNNELS[Transport.VXLAN], tun_id=100)


def waits_in(trace: Trace) -> int | None:
    return trace.steps[-2].table if trace.steps[-1].table == Table.ASK else None


@versions
def test_a_packet_waits_in_the_table_that_needs_the_unknown_endpoint(version: int) -> None:
    kept = Kept(*ASKING, *UNKNOWN)
    request = packet.request(A.mac, ip(A, version), ip(A2, version))
    assert waits_in(switch(kept.compiler).trace(request, 1)) == Table.RESOLVE
    assert waits_in(sent(kept, A2.mac, ip(A2, version))) == Table.L2
    assert waits_in(sent(kept, gateway_mac("web", version), ip(B2, version))) == Table.NEIGHBOUR
    assert waits_in(sent(kept, MAC, ADDRESS[version])) == Table.SERVICE
    assert waits_in(received(kept, ip(A2, version))) is None


@versions
def test_rules_judge_no_packet_before_its_other_side_is_known(version: int) -> None:
    kept = Kept(*ASKING, *UNKNOWN, *denying_foes())

    def traces() -> list[Trace]:
        routed = sent(kept, gateway_mac("web", version), ip(B2, version))
        return [sent(kept, A2.mac, ip(A2, version)), routed, received(kept, ip(B2, version))]

    assert list(map(waits_in, traces())) == [Table.EGRESS_RULES, Table.EGRESS_RULES, Table.INGRESS_RULES]
    assert waits_in(received(kept, A2.link_local)) == Table.INGRESS_RULES
    kept.hear(in_group(A2, "foes"), in_group(B2, "foes"))
    assert [type(each.ends[0]) for each in traces()] == [Dropped] * 3
    kept.hear(*known(A2), *known(B2))
    assert [type(each.ends[0]) for each in traces()] == [Sent, Sent, Delivered]


@versions
@pytest.mark.ci
def test_answered_questions_end_as_in_a_network_that_is_followed_whole(version: int) -> None:
    nobody = Routed("nobody", "web", 77)
    questions = (
        SERVICE,
        Question("web", LookupKind.MAC, nobody.mac),
        Question("web", LookupKind.ADDRESS, ip(nobody, version)),
    )
    whole, asked = Kept(*denying_foes()), Kept(*denying_foes(), *ASKING, *map(opened, questions))
    macs = (A2.mac, nobody.mac, gateway_mac("web", version))
    targets = [ip(each, version) for each in (A2, B, B2, nobody)]
    for mac, target in (*product(macs, targets), (MAC, ADDRESS[version])):
        assert sent(asked, mac, target).ends == sent(whole, mac, target).ends
    for source in targets:
        assert received(asked, source).ends == received(whole, source).ends


def test_unknown_backends_count_as_dead_only_once_the_service_is_asked_for() -> None:
    def slots(kept: Kept) -> set[bytes]:
        return {key for key in kept.compiler.flows if key[0] == Table.SLOT}

    assert slots(Kept(*ASKING, *UNKNOWN)) == slots(Kept())
    assert slots(Kept(*ASKING, *UNKNOWN, opened(SERVICE))) == slots(Kept(*UNKNOWN)) != slots(Kept())


@pytest.mark.ci
def test_flows_are_declared_and_equal_a_fresh_compile_after_any_change() -> None:
    questions = (SERVICE, Question("web", LookupKind.MAC, A2.mac), Question("db", LookupKind.ADDRESS, B2.ip6))
    changes = [*ASKING, *map(opened, questions), *known(A2), in_group(B2, "foes"), *denying_foes()]
    kept, chance = Kept(), random.Random(1)
    for _ in range(60):
        change = chance.choice(changes)
        touched = kept.hear(change if chance.random() < 0.7 else replace(change, value=None))
        assert kept.compiler.flows == compile_all(kept.view).flows
        assert not kept.compiler.failures
        for key in touched & kept.compiler.flows.keys():
            check(Flow(key, kept.compiler.flows[key].instructions))
