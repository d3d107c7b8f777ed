"""Ports that watch other hosts: rows in, operations out."""

from typing import Any

import pytest
from tests.net.test_vswitch_plan import Rows, inserted

from plait.net.ovs.vswitch.peers import PEER_NUMBERS, peer_ofports, peers_met, peers_up, plan_peers
from plait.net.ovs.vswitch.report import Report
from plait.net.ovs.vswitch.types import PeerPort

PEER, OTHER = PeerPort("h2", 200), PeerPort("h3", 200)
NUMBERS = {"h2": (PEER_NUMBERS.first + 1, PEER_NUMBERS.first + 2)}


def plain(row: dict[str, Any]) -> dict[str, Any]:
    """A row as a monitor tells it (RFC 7047, section 5.1: maps are lists of pairs)."""
    return {
        name: dict(value[1]) if isinstance(value, list) and value[0] == "map" else value
        for name, value in row.items()
    }


@pytest.fixture
def rows() -> Rows:
    rows = Rows()
    rows.bridge("br-int")
    rows.port("br-int", "eth7", ofport=PEER_NUMBERS.first, external_ids={})
    for row in inserted(plan_peers(rows.index, "br-int", [PEER]), "Interface"):
        status = {"forwarding": "true"} if row["bfd"][1] else {}
        rows.port("br-int", **plain(row), ofport=row["ofport_request"], bfd_status=status)
    return rows


def test_existing_peers_need_no_operations(rows: Rows) -> None:
    assert plan_peers(rows.index, "br-int", [PEER]) == []
    assert peer_ofports(rows.index, "br-int") == NUMBERS
    assert peers_up(rows.index, "br-int") == {"h2"}


def test_a_new_one_gets_numbers_that_nobody_has(rows: Rows) -> None:
    session, way = map(plain, inserted(plan_peers(rows.index, "br-int", [PEER, OTHER]), "Interface"))
    assert [each["ofport_request"] - PEER_NUMBERS.first for each in (session, way)] == [3, 4]
    assert [each["options"] for each in (way, session)] == [{"peer": each["name"]} for each in (session, way)]
    assert session["bfd"] == {"enable": "true", "min_tx": "200", "min_rx": "200"}
    assert way["bfd"] == {}


def test_one_that_nobody_wants_is_taken_away_and_those_of_others_are_not(rows: Rows) -> None:
    (taken,) = plan_peers(rows.index, "br-int", [])
    assert taken["op"] == "mutate"
    assert [mutator for _, mutator, _ in taken["mutations"]] == ["delete"]
    assert plan_peers(rows.index, "br-other", []) == []


def test_another_interval_and_a_way_out_that_is_lost_are_put_right(rows: Rows) -> None:
    for wrong in (PeerPort("h2", 50), PeerPort("h2", 200, leads_out=False)):
        (corrected,) = plan_peers(rows.index, "br-int", [wrong])
        assert corrected["op"] == "update"
        assert "ofport_request" not in corrected["row"]


@pytest.mark.parametrize(
    ("state", "flaps", "has_met"),
    [("down", "0", False), ("init", "0", False), ("up", "0", True), ("down", "2", True)],
)
def test_a_session_that_starts_differs_from_one_that_failed(rows: Rows, state, flaps, has_met) -> None:
    status = {"forwarding": "false", "state": state, "flap_count": flaps}
    for row in inserted(plan_peers(rows.index, "br-int", [PEER, OTHER]), "Interface"):
        rows.port("br-int", **plain(row), ofport=row["ofport_request"], bfd_status=status)
    assert ("h3" in peers_met(rows.index, "br-int")) == has_met


def test_living_peers_are_reported_once(rows: Rows) -> None:
    report = Report(rows.index, "br-int")
    first = report.next_change()
    assert first is not None
    assert (first.peer_ofports, first.peers_up) == (NUMBERS, {"h2"})
    assert report.next_change() is None
