"""Which resets of a service's backend the agent passes on."""

import struct

import pytest
from tests.support.traffic import crafted

from plait.agent.punts import services
from plait.agent.punts.dispatch import Punted
from plait.agent.punts.services import BackendRefusals
from plait.wire.errors import MalformedMessage
from plait.wire.internet import PROTO_TCP, TCP_ACK, TCP_RST

SERVICE, CLIENT = ("02:00:00:00:00:01", "10.0.0.200"), ("02:00:00:00:00:02", "10.0.0.2")


def reset(*, sequence: int = 0, acknowledged: int = 7) -> Punted:
    segment = struct.pack("!HHIIBBHI", 80, 40000, sequence, acknowledged, 5 << 4, TCP_RST | TCP_ACK, 0, 0)
    return Punted(1, 100, crafted.packet(SERVICE, CLIENT, PROTO_TCP, segment), out_port=2)


def test_only_the_first_refusal_of_each_connection_is_dropped() -> None:
    agent = BackendRefusals()
    assert agent.forward(reset()) is None
    assert agent.forward(reset()).frame == reset().frame
    assert agent.forward(reset(acknowledged=8)) is None


def test_the_reset_of_an_open_connection_is_passed_on() -> None:
    assert BackendRefusals().forward(reset(sequence=5)) is not None


def test_the_oldest_refusal_is_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(services, "REMEMBERED", 2)
    agent = BackendRefusals()
    for number in (1, 2, 3):
        agent.forward(reset(acknowledged=number))
    assert [agent.forward(reset(acknowledged=number)) is None for number in (3, 2, 1)] == [False, False, True]


def test_a_segment_without_its_numbers_is_malformed() -> None:
    with pytest.raises(MalformedMessage):
        BackendRefusals().forward(Punted(1, 100, reset().frame[:45]))
