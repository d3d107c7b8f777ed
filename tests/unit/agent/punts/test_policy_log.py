"""A rule with `log` lets the agent write the ends of a conversation, and nothing of its content."""

from typing import Any

import pytest
from structlog.testing import capture_logs
from tests.support.traffic import crafted

from plait.agent.engine import Engine
from plait.agent.punts.dispatch import Punted
from plait.agent.punts.policy_log import log_verdict
from plait.flows.pipeline import Table
from plait.model.entities import Port
from plait.model.security.policy import Action, Direction, Rule
from plait.model.view.records import Attachment, Change
from plait.model.view.view import View
from plait.wire.errors import MalformedMessage

SECRET = b"payload is confidential"
FRAME = crafted.udp(("02:00:00:00:00:01", "10.0.0.1"), ("02:00:00:00:00:02", "10.0.0.2"), SECRET, dport=53)
RULE = Rule(id="r1", name="dns", group="g", direction=Direction.INGRESS, action=Action.DENY, log=True)


@pytest.fixture
def view() -> View:
    engine = Engine("h1")
    port = Port(id="p", name="p", network="n", mac="02:00:00:00:00:02", host="h1")
    engine.change(
        [Change(Rule, "r1", RULE), Change(Port, "p", port), Change(Attachment, "p", Attachment("p", 7))]
    )
    return engine.view


def logged(view: View, packet: Punted) -> list[dict[str, Any]]:
    with capture_logs() as lines:
        assert log_verdict(view, packet) is None
    return [dict(line) for line in lines]


@pytest.mark.parametrize(
    ("table", "ofport", "out_port", "direction"),
    [
        *((table, 65001, 7, "ingress") for table in (Table.INGRESS_RULES, Table.INGRESS_LOG)),
        *((table, 7, 0, "egress") for table in (Table.EGRESS_RULES, Table.EGRESS_LOG)),
    ],
)
def test_a_line_says_rule_port_and_ends_and_nothing_of_the_contents(
    view: View, table: Table, ofport: int, out_port: int, direction: str
) -> None:
    (line,) = logged(view, Punted(ofport, 1, FRAME, b"r1\0\0", table=table, out_port=out_port))
    assert line == {
        "log_level": "info",
        "event": "policy verdict",
        "action": "deny",
        "rule": "dns",
        "rule_id": "r1",
        "group": "g",
        "port": "p",
        "direction": direction,
        "protocol": "udp",
        "source": "10.0.0.1",
        "destination": "10.0.0.2",
        "source_port": 40000,
        "destination_port": 53,
    }
    assert SECRET.decode() not in str(line)


@pytest.mark.parametrize("note", [b"", b"r2", b"\xff\xfe", b"r1\0r1"])
def test_a_rule_that_is_not_there_any_more_says_nothing(view: View, note: bytes) -> None:
    assert logged(view, Punted(7, 1, FRAME, note)) == []


def test_a_port_that_is_not_there_any_more_is_nobody(view: View) -> None:
    (line,) = logged(view, Punted(9, 1, FRAME, b"r1"))
    assert line["port"] is None


def test_a_frame_that_is_no_packet_is_refused(view: View) -> None:
    for length in (0, 13, 33):
        with pytest.raises(MalformedMessage):
            log_verdict(view, Punted(7, 1, FRAME[:length], b"r1"))


def test_a_default_is_logged_with_its_group_and_without_a_rule(view: View) -> None:
    (line,) = logged(view, Punted(7, 1, FRAME, b"g/deny\0"))
    assert (line["action"], line["rule"], line["rule_id"], line["group"]) == ("deny", None, None, "g")
