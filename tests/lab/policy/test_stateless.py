"""Stateless groups judge each packet by itself: on one host and across two, IPv4 and IPv6."""

from typing import Any

import pytest
from tests.lab.conftest import MakeEndpoint, MakeNetwork
from tests.lab.policy.conftest import MakeGroup, MakeRule, removed
from tests.lab.policy.probes import connected, ping, tcp, udp

from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.security.policy import Action, Direction, Protocol

CLIENTS: dict[str, Any] = {"protocol": Protocol.TCP, "ports": (32768, 60999)}
"""The answers that TCP clients get; Linux chooses these ports."""
FRAGMENTED_BYTES = 4000


@pytest.fixture
def ends(
    network: MakeNetwork, group: MakeGroup, endpoint: MakeEndpoint, request: pytest.FixtureRequest
) -> tuple[Any, Endpoint, Endpoint, Endpoint]:
    """A stateless group with one port on h1, and two ports without groups: on h1 and h2."""
    of, raw = network(), group(stateful=False)
    return raw, endpoint(of, "h1", groups=(raw.id,)), endpoint(of, "h1"), endpoint(of, "h2")


def test_answers_need_a_rule_of_their_own(lab: Lab, ends: Any, rule: MakeRule, family: int) -> None:
    raw, one, *others = ends
    assert not any(tcp(one, other, family) for other in others)
    let_in = rule(raw, Direction.INGRESS, **CLIENTS)
    for other in others:
        assert tcp(one, other, family)
        assert not tcp(other, one, family)
    with connected(one, others[1], family) as connection:
        assert connection.carries()
        removed(lab, let_in, "h1")
        assert not connection.carries()


@pytest.mark.slow
def test_answers_of_a_server_leave_while_the_group_lets_them_out(
    ends: Any, rule: MakeRule, family: int
) -> None:
    raw, one, *others = ends
    rule(raw, Direction.INGRESS, protocol=Protocol.TCP, ports=(80, 80))
    assert all(tcp(other, one, family) for other in others)
    assert not any(tcp(other, one, family, 81) for other in others)
    rule(raw, Direction.EGRESS, action=Action.DENY, protocol=Protocol.TCP)
    assert not any(tcp(other, one, family) for other in others)


@pytest.mark.slow
def test_pings_and_large_datagrams_pass_both_ways_if_rules_allow_both(
    ends: Any, rule: MakeRule, family: int
) -> None:
    raw, one, *others = ends
    rule(raw, Direction.INGRESS, protocol=Protocol.UDP, ports=(53, 53))
    for other in others:
        assert udp(other, one, family, 53, FRAGMENTED_BYTES)
        assert not udp(other, one, family, 54, FRAGMENTED_BYTES)
        assert not ping(one, other, family)
    rule(raw, Direction.INGRESS, protocol=Protocol.ICMP)
    assert all(ping(one, other, family) for other in others)


@pytest.mark.slow
def test_a_port_becomes_stateful_with_its_groups(lab: Lab, ends: Any, group: MakeGroup, family: int) -> None:
    _, one, *others = ends
    stateful = group()
    lab.frontend.run(lambda intent: intent.ports.set(one.record.port or "", groups=(stateful.id,)))
    for other in others:
        wait_until(lambda other=other: tcp(one, other, family), "answers pass")  # type: ignore[misc]
        assert not tcp(other, one, family)
