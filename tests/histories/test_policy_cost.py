"""The cost of a policy change, counted in flows: it grows with the change, not with the number of flows."""

import sys
from collections.abc import Iterable, Sequence
from itertools import chain, permutations

import pytest
from msgspec.structs import replace

from plait.compile import Compiler, compile_all
from plait.model.entities import Endpoint, FixedAddress, LiveHost, Network, Port
from plait.model.security.policy import AddressEntry, Direction, Group, Protocol, Rule
from plait.model.view.numbering import renumber
from plait.model.view.records import Attachment, Change, ViewRecord
from plait.model.view.view import View

ME = "h1"
MEMBERS = 10_000
RULES = 200


class Agent:
    """A view and a compiler that are kept current, numbers included; `compiled` owners the last time."""

    def __init__(self, records: Iterable[ViewRecord]) -> None:
        self.view = View(ME)
        self.compiler = Compiler(self.view)
        self.compiler.update_all()
        self.compiled = 0
        self.hear(records)

    def hear(self, records: Iterable[ViewRecord], gone: Iterable[ViewRecord] = ()) -> set[bytes]:
        """The keys of flows that it takes to tell the switch."""
        changes = [Change(type(each), id_of(each), each) for each in records]
        changes += [Change(type(each), id_of(each), None) for each in gone]
        dirty = self.view.apply(changes)
        dirty |= self.view.apply(renumber(self.view, dirty))
        self.compiled = len(self.compiler.affected(dirty))
        return self.compiler.update(dirty).flows


def calls(agent: Agent, records: Sequence[ViewRecord]) -> int:
    """How many Python functions are called, and generators resumed, to take these in."""
    count = 0

    def note(_frame: object, event: str, _arg: object) -> None:
        nonlocal count
        count += event == "call"

    sys.setprofile(note)
    try:
        agent.hear(records)
    finally:
        sys.setprofile(None)
    return count


def id_of(record: ViewRecord) -> str:
    return (
        record.port if isinstance(record, Attachment | Endpoint) else getattr(record, "id", "") or record.name
    )


def member(number: int) -> Endpoint:
    high, low = divmod(number, 250)
    return Endpoint(
        network="n",
        port=f"member{number}",
        mac=f"02:00:00:00:{high:02x}:{low:02x}",
        host="h2",
        ips=(f"10.1.{high}.{low}", f"fd00:1::{number:x}"),
        groups=("web",),
    )


def rule(number: int, **words: object) -> Rule:
    words = {"protocol": Protocol.TCP, "ports": (1000 + number, 1000 + number)} | words
    return Rule(id=f"rule{number}", name=f"rule{number}", group="db", direction=Direction.INGRESS, **words)  # type: ignore[arg-type]


def own_port(number: int, *groups: str) -> tuple[Port, Attachment]:
    port = Port(
        id=f"own{number}",
        name=f"own{number}",
        network="n",
        mac=f"02:00:00:01:00:{number:02x}",
        addresses=(FixedAddress("s", f"10.2.0.{number}"), FixedAddress("s6", f"fd00:2::{number:x}")),
        host=ME,
        groups=groups,
    )
    return port, Attachment(port.id, number)


BASE: tuple[ViewRecord, ...] = (
    Network(id="n", name="n", vni=7),
    *(LiveHost(name=name, vtep=f"172.16.0.{number}") for number, name in enumerate((ME, "h2"), 1)),
    Group(id="db", name="db"),
    *own_port(1, "db"),
)


@pytest.fixture(scope="module")
def large() -> Agent:
    """10,000 members elsewhere, and here a port with 200 rules about them."""
    rules = [rule(number, remote_group="web") for number in range(RULES)]
    return Agent([*BASE, *rules, *map(member, range(MEMBERS))])


@pytest.mark.ci
def test_a_member_more_or_less_costs_two_flows_an_address_and_its_way(large: Agent) -> None:
    one = member(MEMBERS)
    way = 1 + 2 + 1  # L2; ARP and ND for its address and link-local address
    assert len(large.hear([one])) == 2 * len(one.ips) + way
    assert large.compiled == 1
    assert len(large.hear([], gone=[one])) == 2 * len(one.ips) + way


def test_policy_flows_grow_with_the_sum_of_members_and_rules(large: Agent) -> None:
    assert len(large.compiler.flows) < 12 * MEMBERS + 20 * RULES


def test_a_rule_more_or_less_touches_flows_of_that_rule_alone(large: Agent) -> None:
    one = rule(RULES, remote_group="web")
    # Flows that lead to the set and flows that decide: onward and back, for two families.
    assert len(large.hear([one])) == 2 * 2 * 2
    assert large.compiled == 1 + 2
    assert len(large.hear([], gone=[one])) == 2 * 2 * 2


def test_a_rule_about_a_prefix_is_two_flows(large: Agent) -> None:
    one = rule(RULES, cidr="10.0.0.0/8")
    assert len(large.hear([one])) == 2
    assert len(large.hear([], gone=[one])) == 2


def test_a_rule_about_one_more_set_for_the_same_traffic_changes_the_flows_they_share() -> None:
    agent = Agent([*BASE, rule(1, remote_group="web", family=4), member(1)])
    before = dict(agent.compiler.flows)
    other = rule(2, remote_group="cache", family=4, ports=(1001, 1001))
    touched = agent.hear([other])
    assert len(touched) == 2 + 2
    assert len(touched & before.keys()) == 2
    assert agent.compiler.flows == compile_all(agent.view).flows


def test_an_entry_of_an_address_group_costs_two_flows_however_many_rules_name_it() -> None:
    rules = [rule(number, address_group="offices") for number in range(RULES)]
    entries = [AddressEntry(group="offices", prefix=f"192.0.2.{number}/32") for number in range(250)]
    agent = Agent([*BASE, *rules, *entries])
    one = AddressEntry(group="offices", prefix="198.51.100.0/24")
    assert len(agent.hear([one])) == 2
    assert len(agent.hear([], gone=[one])) == 2


def test_one_more_port_with_a_known_policy_costs_as_much_as_without_rules() -> None:
    rules = [rule(number, cidr="10.0.0.0/8") for number in range(RULES)]
    assert len(Agent([*BASE, *rules]).hear(own_port(2, "db"))) == len(Agent(BASE).hear(own_port(2, "db")))


def test_two_groups_that_say_the_same_share_flows_without_a_conflict() -> None:
    words = {"protocol": Protocol.TCP, "ports": (22, 22), "remote_group": "admins"}
    twins = [rule(1, **words), rule(2, **words)]
    twins[1] = Rule(
        **{field: getattr(twins[1], field) for field in Rule.__struct_fields__} | {"group": "web"}
    )
    agent = Agent([*BASE, Group(id="web", name="web"), *own_port(2, "db", "web"), *twins])
    assert not agent.compiler.conflicts()
    before = dict(agent.compiler.flows)
    agent.hear([], gone=twins[:1])
    assert agent.compiler.flows == compile_all(agent.view).flows
    agent.hear(twins[:1])
    assert agent.compiler.flows == before


def test_a_rule_about_everybody_decides_for_those_about_sets_without_a_conflict() -> None:
    about_set = rule(1, remote_group="web")
    about_all = rule(2, ports=(1001, 1001))
    agent = Agent([*BASE, about_set, member(1)])
    alone = dict(agent.compiler.flows)
    agent.hear([about_all])
    assert not agent.compiler.conflicts()
    assert agent.compiler.flows == compile_all(agent.view).flows
    # The flows that led to the set now decide for every address.
    assert len(agent.compiler.flows) == len(alone)
    agent.hear([], gone=[about_all])
    assert agent.compiler.flows == alone


@pytest.mark.ci
def test_a_rule_costs_the_same_however_many_name_the_same_group() -> None:
    def agent(rules: int) -> Agent:
        return Agent([*BASE, *(rule(number, remote_group="web") for number in range(rules))])

    one = [rule(1000, remote_group="web")]
    assert calls(agent(400), one) < 1.2 * calls(agent(20), one)


@pytest.mark.ci
def test_the_first_filtered_port_of_a_network_costs_the_same_however_many_networks_have_some() -> None:
    def in_network(number: int) -> tuple[ViewRecord, ...]:
        port, _ = own_port(number % 250, "db")
        id = f"own{number}"
        return (
            Network(id=f"n{number}", name=f"n{number}", vni=100 + number),
            replace(port, id=id, name=id, network=f"n{number}"),
            Attachment(id, 100 + number),
        )

    def agent(networks: int) -> Agent:
        return Agent([*BASE, *(record for number in range(networks) for record in in_network(number))])

    assert calls(agent(400), in_network(1000)) < 1.2 * calls(agent(20), in_network(1000))


def test_the_first_rule_that_names_a_group_compiles_only_the_members_clauses() -> None:
    members, naming = [member(number) for number in range(100)], [rule(1, remote_group="web")]
    agent = Agent([*BASE, *members])
    without = dict(agent.compiler.flows)
    assert calls(agent, naming) < 0.5 * calls(Agent([*BASE, *naming]), members)
    assert agent.compiler.flows == compile_all(agent.view).flows
    agent.hear([], gone=naming)
    assert agent.compiler.flows == without


@pytest.mark.parametrize("is_rule_first", [False, True])
def test_a_member_that_changes_while_its_clauses_wait_is_compiled_whole(is_rule_first: bool) -> None:
    agent = Agent([*BASE, member(1)])
    records = [replace(member(1), mac="02:00:00:00:09:09"), rule(1, remote_group="web")]
    waiting = set()
    for record in reversed(records) if is_rule_first else records:
        dirty = agent.view.apply([Change(type(record), id_of(record), record)])
        waiting |= agent.compiler.affected(dirty | agent.view.apply(renumber(agent.view, dirty)))
    agent.compiler.run(waiting)
    assert agent.compiler.flows == compile_all(agent.view).flows


def project(number: int) -> list[ViewRecord]:
    """Two groups with a port each, which allow each other on one TCP port, and everybody on another."""
    records: list[ViewRecord] = []
    for ofport, (group, other) in enumerate(permutations((f"a{number}", f"b{number}")), 2 + 2 * number):
        rules = (rule(0, remote_group=other), rule(1))
        records += (replace(each, id=f"{group}-{each.id}", group=group) for each in rules)
        records += (Group(id=group, name=group), *own_port(ofport, group))
    return records


def test_one_more_project_costs_the_same_beside_few_and_many_with_the_same_rules() -> None:
    few, many = (Agent([*BASE, *chain.from_iterable(map(project, range(count)))]) for count in (3, 30))
    assert calls(many, project(100)) < 1.1 * calls(few, project(100))
    assert many.compiled == few.compiled
    for agent in (few, many):
        agent.hear([], gone=project(1))
    assert many.compiled == few.compiled
    assert many.compiler.flows == compile_all(many.view).flows


def test_a_slot_has_the_cookie_of_the_last_release_in_all_policies() -> None:
    flows = Agent([*BASE, *project(0)]).compiler.flows.values()
    cookies = {entry.owner: entry.cookie for entry in flows if entry.owner.kind == "slot"}
    assert len(cookies) == 4
    assert set(cookies.values()) == {0x504C195660750BBD, 0x504C195D0AE6ECFC}
