"""Plugins drop and mark exactly what their rules name, and change nothing else."""

import itertools
import random
from ipaddress import ip_address, ip_network

import pytest
from msgspec.structs import replace
from tests.trace.declared import check
from tests.trace.scenes.scene import ENDPOINTS, GROUPS, A, B, R, SceneEndpoint, switch, world

from plait.compile import compile_all
from plait.features.plugins.view import Plugin, Plugins, outcomes
from plait.flows import packet
from plait.flows.address_numbers import mac_number, multicast_mac
from plait.flows.flow import Flow
from plait.flows.trace import Delivered, Sent
from plait.model.entities import Port
from plait.model.view.lens import Lens
from plait.model.view.records import Change
from plait.plugin import Action, Rule, Stage

DROP_ALL = [Rule(stage, Action.DROP) for stage in Stage]
PING = packet.echo_request(mac_number(A.mac), mac_number(B.mac), A.ip, B.ip)


def view_with(*apps, endpoints=ENDPOINTS, is_optional=False):
    view = world(endpoints)
    view.apply([Change(Plugins, "", Plugins(tuple(Plugin("test", app, is_optional) for app in apps)))])
    return view


def arrivals(simulated, sent):
    return [end for end in simulated.trace(sent, A.ofport).ends if isinstance(end, Delivered | Sent)]


def random_rule(chance):
    protocol = chance.choice([None, "tcp", "udp", "icmp"])
    ports = [None, None, 25, 80] if protocol in ("tcp", "udp") else [None]
    return Rule(
        chance.choice(list(Stage)),
        chance.choice(list(Action)),
        remote=chance.choice([None, A.ip, B.ip, B.ip6, "10.0.0.8/29", "0.0.0.0/0", "fd00::/64"]),
        protocol=protocol,
        port=chance.choice(ports),
        remote_port=chance.choice(ports),
    )


def passes(rules, stage, remote, **values):
    for rule in rules:
        is_remote = rule.remote is None or ip_address(remote) in ip_network(rule.remote)
        if (
            rule.stage is stage
            and is_remote
            and all(getattr(rule, k) in (None, v) for k, v in values.items())
        ):
            return rule.action is Action.PASS
    return True


@pytest.mark.ci
def test_random_plugins_drop_what_their_rules_name_and_open_nothing():
    plain, chance, seen = switch(compile_all(world())), random.Random(1), set()
    for _ in range(25):
        lists = [[random_rule(chance) for _ in range(chance.randrange(6))] for _ in range(3)]
        compiler = compile_all(view_with(*(lambda endpoint, rules=rules: rules for rules in lists)))
        for key, entry in compiler.flows.items():
            if entry.owner.id == A.name:
                check(Flow(key, entry.instructions))
        simulated = switch(compiler)
        for claimed, to, family, protocol in itertools.product(
            (A, R), (B, R), ("ip", "ip6"), ("tcp", "udp", "icmp")
        ):
            source, target, port = getattr(claimed, family), getattr(to, family), chance.choice([25, 80])
            ends = mac_number(A.mac), mac_number(to.mac), source, target
            sent = (
                packet.echo_request(*ends) if protocol == "icmp" else getattr(packet, protocol)(*ends, port)
            )
            is_passed = all(
                passes(rules, Stage.EGRESS, target, protocol=protocol, port=0, remote_port=port)
                and (
                    to is R
                    or passes(rules, Stage.INGRESS, source, protocol=protocol, port=port, remote_port=0)
                )
                for rules in lists
            )
            found = arrivals(simulated, sent)
            assert found == (arrivals(plain, sent) if is_passed else []), (lists, sent)
            seen.add((is_passed, bool(found)))
    assert seen == {(True, True), (True, False), (False, False)}


@pytest.mark.parametrize("blocked", "be")
def test_each_copy_of_multicast_meets_the_rules_of_its_receiver(blocked):
    def app(endpoint):
        yield Rule(Stage.INGRESS, Action.DROP if endpoint.name == blocked else Action.PASS)

    view = view_with(app, endpoints=(A, B, SceneEndpoint("e", "red", 5, ofport=5, multicast=GROUPS)))
    sent = packet.udp(mac_number(A.mac), multicast_mac(GROUPS[0]), A.ip, GROUPS[0], 5000)
    assert [end.ofport for end in arrivals(switch(compile_all(view)), sent)] == [{"b": 5, "e": 2}[blocked]]


def test_an_app_runs_again_only_for_the_endpoint_that_changed():
    calls = []

    def app(endpoint):
        calls.append(endpoint.name)
        return DROP_ALL if endpoint.workload == "miner" else ()

    view = view_with(app)
    compiler = compile_all(view)
    assert compiler.flows == compile_all(world()).flows
    calls.clear()
    compiler.update(view.apply([Change(Port, "a", replace(view.get(Port, "a"), workload="miner"))]))
    assert calls == ["a"]
    assert compiler.flows == compile_all(view).flows
    assert not arrivals(switch(compiler), PING)


@pytest.mark.parametrize(
    ("app", "error"),
    [
        (lambda endpoint: 1 / 0, "ZeroDivisionError"),
        (lambda endpoint: None, "not iterable"),
        (lambda endpoint: itertools.cycle(DROP_ALL), "more than 1000 rules"),
        (lambda endpoint: [Flow(b"\5\xff\xff", b"")], "a Flow instead of a Rule"),
        (lambda endpoint: [Rule(Stage.EGRESS, Action.DROP, port=25)], "port 25 needs the protocol"),
        (lambda endpoint: [Rule(Stage.EGRESS, Action.DROP, remote="10.0.0.1/8")], "10.0.0.1/8"),
        (lambda endpoint: [Rule(Stage.INGRESS, Action.PASS, dscp=8)], "needs the stage EGRESS"),
        (lambda endpoint: [Rule(Stage.EGRESS, Action.PASS, dscp=64)], "from 0 to 63"),
    ],
)
def test_a_faulty_app_closes_its_endpoint_unless_it_is_optional(app, error):
    for is_optional in (False, True):
        view = view_with(app, is_optional=is_optional)
        assert error in outcomes(Lens(view), "a")[0].error
        assert bool(arrivals(switch(compile_all(view)), PING)) == is_optional
