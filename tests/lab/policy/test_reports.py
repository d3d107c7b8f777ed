"""Reports of policy decisions: a line in the agent's log, counters of rules, and errors to the sender."""

import json
import socket
from typing import Any

import pytest
from tests.lab.conftest import MakeEndpoint, MakeNetwork
from tests.lab.policy.conftest import MakeGroup, MakeRule
from tests.lab.policy.probes import PATIENCE_S, address_of, tcp, udp
from tests.support.traffic import crafted
from tests.support.traffic.wire import Wire

from plait.lab import netns
from plait.lab.host import plait_command
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.security.policy import Action, Direction, Logged, Protocol, Rule

pytestmark = pytest.mark.slow


def verdicts(lab: Lab, rule: Rule) -> list[dict[str, Any]]:
    """The lines of h1's agent about a rule."""
    lines = lab.host("h1").agent_log.read_text().splitlines()
    return [event for line in lines if (event := json.loads(line)).get("rule_id") == rule.id]


def counted(lab: Lab, rule: Rule) -> int:
    """The packets that a rule decided on, on h1."""
    return int(lab.host("h1").ask("rule_counters")["rules"][rule.id]["packets"])


def test_first_packets_and_denied_ones_are_logged_by_the_rules_that_say_so(
    lab: Lab, network: MakeNetwork, group: MakeGroup, endpoint: MakeEndpoint, rule: MakeRule, family: int
) -> None:
    of, guarded, friends = network(), group(egress=Action.DENY), group(ingress=Action.ALLOW)
    server, client = endpoint(of, "h1", groups=(guarded.id,)), endpoint(of, "h2", groups=(friends.id,))
    words: dict[str, Any] = {"protocol": Protocol.UDP, "log": True}
    allow = rule(guarded, Direction.INGRESS, name="dns", ports=(53, 53), remote_group=friends.id, **words)
    deny = rule(guarded, Direction.INGRESS, name="no-ntp", ports=(123, 123), action=Action.DENY, **words)
    out = rule(guarded, Direction.EGRESS, name="no-tcp", action=Action.DENY, protocol=Protocol.TCP, log=True)
    silent = rule(guarded, Direction.INGRESS, protocol=Protocol.UDP, ports=(54, 54))
    assert udp(client, server, family, 53)
    assert not udp(client, server, family, 123)
    assert udp(client, server, family, 54)
    assert not tcp(server, client, family)
    wait_until(lambda: verdicts(lab, out), "what goes out is logged")
    ends = {"source": address_of(client, family), "destination": address_of(server, family)}
    assert [_of(line) for line in verdicts(lab, allow)] == [
        {
            "action": "allow",
            "rule": "dns",
            "port": server.record.port,
            "direction": "ingress",
            "protocol": "udp",
            "destination_port": 53,
            **ends,
        }
    ]
    denied = verdicts(lab, deny)
    assert len(denied) == 2
    assert _of(denied[0])["action"] == "deny"
    assert _of(denied[0])["destination_port"] == 123
    leaving = _of(verdicts(lab, out)[0])
    assert (leaving["direction"], leaving["source"]) == ("egress", address_of(server, family))
    assert verdicts(lab, silent) == []


def test_the_most_specific_logging_rule_logs_and_one_rule_counts_where_several_match(
    lab: Lab, network: MakeNetwork, group: MakeGroup, endpoint: MakeEndpoint, rule: MakeRule, family: int
) -> None:
    of, guarded = network(), group()
    server, client = endpoint(of, "h1", groups=(guarded.id,)), endpoint(of, "h2")
    denied: dict[str, Any] = {"protocol": Protocol.UDP, "action": Action.DENY}
    silent = rule(guarded, Direction.INGRESS, ports=(53, 53), **denied)
    narrow = rule(guarded, Direction.INGRESS, ports=(48, 63), log=True, **denied)
    wide = rule(guarded, Direction.INGRESS, log=True, **denied)
    assert not udp(client, server, family, 53)
    assert not udp(client, server, family, 123)
    wait_until(lambda: verdicts(lab, wide), "the last packet is logged")
    assert {line["destination_port"] for line in verdicts(lab, narrow)} == {53}
    assert {line["destination_port"] for line in verdicts(lab, wide)} == {123}
    rules = silent, narrow, wide
    wait_until(
        lambda: sum(counted(lab, each) for each in rules) == sum(len(verdicts(lab, each)) for each in rules),
        "each packet is counted once",
    )


def test_a_group_logs_what_it_accepts_or_drops(
    lab: Lab, network: MakeNetwork, group: MakeGroup, endpoint: MakeEndpoint, rule: MakeRule, family: int
) -> None:
    def lines() -> list[tuple[str, str | None, int]]:
        events = map(json.loads, lab.host("h1").agent_log.read_text().splitlines())
        found = (each for each in events if each.get("group") == guarded.id)
        return [(each["action"], each["rule"], each["destination_port"]) for each in found]

    of, guarded = network(), group(log=Logged.DROPPED)
    server, client = endpoint(of, "h1", groups=(guarded.id,)), endpoint(of, "h2")
    rule(guarded, Direction.INGRESS, name="dns", protocol=Protocol.UDP, ports=(53, 53))
    assert udp(client, server, family, 53)
    assert not udp(client, server, family, 54)
    wait_until(lambda: len(lines()) == 2, "both questions are logged")
    assert set(lines()) == {("deny", None, 54)}
    lab.frontend.run(lambda intent: intent.groups.set(guarded.id, log=Logged.ACCEPTED))
    wait_until(lambda: udp(client, server, family, 53) and len(lines()) > 2, "what is accepted is logged")
    assert not udp(client, server, family, 54)
    assert udp(server, client, family, 55)
    wait_until(lambda: ("allow", None, 55) in lines(), "the default is logged")
    assert set(lines()[2:]) == {("allow", "dns", 53), ("allow", None, 55)}


def test_a_group_that_allows_everything_logs_one_port_among_others(
    lab: Lab, network: MakeNetwork, group: MakeGroup, endpoint: MakeEndpoint, rule: MakeRule
) -> None:
    of, web, watched = network(), group(), group(Action.ALLOW, log=Logged.ALL)
    client = endpoint(of, "h2")
    silent, seen = (endpoint(of, "h1", groups=groups) for groups in ((web.id,), (web.id, watched.id)))
    dns = rule(web, Direction.INGRESS, protocol=Protocol.UDP, ports=(53, 53))
    for server in (silent, seen):
        assert udp(client, server, 4, 53)
        assert not udp(client, server, 4, 54)

    def lines() -> set[tuple[str, str | None, int]]:
        events = map(json.loads, lab.host("h1").agent_log.read_text().splitlines())
        found = (each for each in events if each.get("group") == web.id)
        return {(each["destination"], each["rule_id"], each["destination_port"]) for each in found}

    wait_until(lambda: len(lines()) > 1, "a rule and a default have decided")
    assert lines() == {(seen.v4, dns.id, 53), (seen.v4, None, 54)}


def _of(line: dict[str, Any]) -> dict[str, Any]:
    common = {"timestamp", "level", "event", "rule_id", "group", "source_port"}
    return {name: value for name, value in line.items() if name not in common}


def test_packets_are_counted_by_the_rule_that_decides(
    lab: Lab, network: MakeNetwork, group: MakeGroup, endpoint: MakeEndpoint, rule: MakeRule, family: int
) -> None:
    of, guarded, friends = network(), group(), group(ingress=Action.ALLOW)
    server, client = endpoint(of, "h1", groups=(guarded.id,)), endpoint(of, "h2", groups=(friends.id,))
    about_group = rule(guarded, Direction.INGRESS, protocol=Protocol.ICMP, remote_group=friends.id)
    other = rule(guarded, Direction.INGRESS, protocol=Protocol.TCP, remote_group=friends.id)
    deny = rule(guarded, Direction.INGRESS, protocol=Protocol.UDP, action=Action.DENY)
    assert client.ping(address_of(server, family), count=5).received == 5
    wait_until(lambda: counted(lab, about_group) == 10, "five requests and their answers are counted")
    assert not udp(client, server, family)
    wait_until(lambda: counted(lab, deny) == 2, "two datagrams are counted")
    assert counted(lab, other) == 0


def test_a_sender_gets_port_unreachable_through_both_policies(
    network: MakeNetwork, group: MakeGroup, endpoint: MakeEndpoint, rule: MakeRule, family: int
) -> None:
    """An ICMP error belongs to the connection that it is about; no rule names it."""
    of, asking, asked = network(), group(), group()
    client, server = endpoint(of, "h1", groups=(asking.id,)), endpoint(of, "h2", groups=(asked.id,))
    rule(asked, Direction.INGRESS, on=("h2",), protocol=Protocol.UDP)
    kind = socket.AF_INET if family == 4 else socket.AF_INET6
    with netns.inside(client.namespace, lambda: socket.socket(kind, socket.SOCK_DGRAM)) as there:
        there.settimeout(5 * PATIENCE_S)
        there.connect((address_of(server, family), 9))
        there.send(b"anybody?")
        with pytest.raises(ConnectionRefusedError):
            there.recv(100)


def test_counters_are_shown_beside_rules(
    lab: Lab, network: MakeNetwork, group: MakeGroup, endpoint: MakeEndpoint, rule: MakeRule
) -> None:
    of, guarded = network(), group()
    server, client = endpoint(of, "h1", groups=(guarded.id,)), endpoint(of, "h2")
    echo = rule(guarded, Direction.INGRESS, name="echo", protocol=Protocol.ICMP)
    assert client.ping(server.v4, count=5).received == 5
    wait_until(lambda: counted(lab, echo) == 10, "requests and answers are counted")
    host = lab.host("h1")
    listed = json.loads(host.run(plait_command(), "rule", "list", guarded.name, "--counters", "-o", "json"))
    shown = json.loads(host.run(plait_command(), "group", "show", guarded.name, "--counters", "-o", "json"))
    assert [(row["name"], row["packets"]) for row in listed] == [("echo", 10)]
    assert shown["rules"] == listed
    assert "PACKETS" in host.run(plait_command(), "rule", "list", guarded.name, "--counters")


def test_dropped_packets_are_shown_with_their_port_by_reason(
    network: MakeNetwork, group: MakeGroup, endpoint: MakeEndpoint
) -> None:
    of, guarded = network(), group()
    server, client = endpoint(of, "h1", groups=(guarded.id,)), endpoint(of, "h2")
    to_client, to_server = (client.mac, client.v4), (server.mac, server.v4)
    forged = crafted.udp((server.mac, "10.0.0.77"), to_client, b"")
    lost = crafted.udp(to_server, ("02:66:66:66:66:66", "10.0.0.78"), b"")
    denied = crafted.udp(to_client, to_server, b"")
    with Wire(server.namespace) as out, Wire(client.namespace) as other:
        out.send(*[forged] * 2, *[lost] * 3)
        other.send(*[denied] * 4)
    expected = {"port_security": 2, "unknown_destination": 3, "denied_by_default": 4, "too_fast": 0}
    show = (plait_command(), "port", "show", server.record.port or "", "-o", "json")
    wait_until(
        lambda: expected.items() <= json.loads(server.host.run(*show))["dropped"].items(),
        "all of them are counted",
    )
    assert json.loads(client.host.run(*show))["dropped"] is None


def test_metrics_count_drops_by_reason_and_keep_those_of_ports_that_left(
    lab: Lab, network: MakeNetwork, group: MakeGroup, rule: MakeRule, endpoint: MakeEndpoint
) -> None:
    of, guarded, host = network(), group(), lab.host("h1")
    server, client = endpoint(of, "h1", groups=(guarded.id,)), endpoint(of, "h1")
    rule(guarded, Direction.INGRESS, action=Action.DENY, protocol=Protocol.UDP, ports=(123, 123))
    before = _metrics(host.run(plait_command(), "metrics"))

    def dropped() -> dict[str, float]:
        now = _metrics(host.ask("metrics"))
        series = {each: f'plait_dropped_packets_total{{reason="{each}"}}' for each in expected}
        return {reason: now[name] - before[name] for reason, name in series.items()}

    to_client, to_server = (client.mac, client.v4), (server.mac, server.v4)
    with Wire(client.namespace) as out:
        out.send(*[crafted.udp((client.mac, "10.0.0.77"), to_server, b"")] * 2)
        out.send(*[crafted.udp(to_client, ("02:66:66:66:66:66", "10.0.0.78"), b"")] * 3)
        out.send(*[crafted.udp(to_client, to_server, b"")] * 4)
        out.send(*[crafted.udp(to_client, to_server, b"", dport=123)] * 5)
    expected = {"port_security": 2, "unknown_destination": 3, "denied_by_default": 4, "denied_by_rule": 5}
    wait_until(lambda: dropped() == expected, "all of them are counted")
    client.delete()
    up = 'plait_ports{state="up"}'
    wait_until(lambda: _metrics(host.ask("metrics"))[up] == before[up] - 1, "the port has left")
    assert dropped() == expected
    assert before["plait_conntrack_entries_limit"] > 0
    assert before['plait_store_request_seconds_count{request="commit"}'] > 0
    assert len(before) < 200


def _metrics(text: str) -> dict[str, float]:
    samples = (line.rpartition(" ") for line in text.splitlines() if not line.startswith("#"))
    return {series: float(value) for series, _, value in samples}
