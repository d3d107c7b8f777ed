"""A comparison takes a reference only from a peer that loses no request."""

from itertools import chain, repeat

import pytest
from tests.lab.adoption import server as adoption
from tests.lab.host_uplink import judge as compose
from tests.lab.reference import judge as shop
from tests.lab.swarm import judge as swarm
from tests.support.peers import PeerFailed, reference

from plait.lab.waiting import WaitedInVain

TO_API = "s_db.1: to s_api:80 in s_back"
UDP_TO_API = "s_db.1: UDP to s_api in s_back"
WHOLE = {TO_API: ["s_api.1", "s_api.2"], UDP_TO_API: ["True"], "s_db.1: egress": ["False"], "s_db.1: any": []}
NETWORKS = {"web": ["front"], "api": ["front", "back"], "db": ["back"]}
PAIRS = [
    *((client, server, "front") for client in ("web", "api") for server in ("web", "api")),
    *((client, server, "back") for client in ("api", "db") for server in ("api", "db")),
]


def ten_tries(condition, what):
    if not any(condition() for _ in range(10)):
        raise WaitedInVain(what)


def on_the_overlay(*readings):
    return swarm.stable_reference(chain(readings, repeat(readings[-1])).__next__, ten_tries)


@pytest.mark.parametrize(("fact", "lost"), [(TO_API, ["", "s_api.1"]), (UDP_TO_API, ["False"])])
def test_equal_readings_of_the_overlay_are_no_reference_while_it_loses_a_request(fact, lost):
    broken = WHOLE | {fact: lost}
    assert on_the_overlay(broken, broken, broken, WHOLE) == WHOLE
    with pytest.raises(PeerFailed, match=f"^the peer failed, .*Docker's overlay: {fact}$"):
        on_the_overlay(broken)


def test_a_reading_of_the_overlay_is_no_reference_until_it_repeats():
    assert on_the_overlay(WHOLE | {TO_API: ["s_api.1"]}, WHOLE) == WHOLE


@pytest.mark.parametrize(
    ("losses", "connection", "lookup"),
    [
        (compose.losses, "{} reaches {} in {}", "{} finds {} (A)"),
        (adoption.losses, "{} reaches IPAddress of {} in {}", "{} finds {} (A)"),
        (shop.losses, "{} reaches {} in {}", "{} resolves {}"),
    ],
)
def test_a_bridge_is_no_reference_while_it_loses_a_request_within_a_network(losses, connection, lookup):
    def on_the_bridge(observed):
        return reference("Docker's bridge", lambda: observed, lambda seen: losses(NETWORKS, seen), ten_tries)

    whole = {form.format(*pair): True for pair in PAIRS for form in (connection, lookup)}
    whole |= {form.format("web", "db", "back"): False for form in (connection, lookup)}
    assert on_the_bridge(whole) == whole
    for form in (connection, lookup):
        with pytest.raises(PeerFailed, match=r"api .* db"):
            on_the_bridge(whole | {form.format("api", "db", "back"): False})
