import random
from contextlib import suppress

import pytest
from msgspec.structs import replace

from plait.agent.health.echoes import answer_probe
from plait.apps.transport import control_tunnel_actions
from plait.model.entities import LiveHost, Transport
from plait.model.view.records import Change, Tunnels
from plait.model.view.view import View
from plait.wire.errors import MalformedMessage
from plait.wire.tunnel_probe import MAX_BYTES, MIN_BYTES, TunnelProbe, decode_probe, encode_probe

QUESTION = TunnelProbe(number=7, host="h2", answer_by="geneve", answer_bytes=1450)


@pytest.fixture
def view() -> View:
    view, tunnels = View("h1"), Tunnels(((Transport.GENEVE, 2), (Transport.VXLAN, 1)))
    view.apply([Change(LiveHost, "h2", LiveHost(name="h2", vtep="192.0.2.2")), Change(Tunnels, "", tunnels)])
    return view


def test_the_answer_has_the_size_and_the_transport_that_were_asked_for(view: View) -> None:
    answer = answer_probe(encode_probe(QUESTION, MIN_BYTES), view, now=1.5)
    assert (len(answer.frame), answer.actions) == (14 + 1450, control_tunnel_actions("192.0.2.2", 2))
    assert decode_probe(answer.frame) == replace(QUESTION, is_answer=True, clock_us=1_500_000)


@pytest.mark.parametrize(
    "other", [{"is_answer": True}, {"host": "h9"}, {"answer_by": "gre"}, {"answer_by": "x"}]
)
def test_answers_strangers_and_missing_transports_get_no_answer(view: View, other: dict) -> None:
    assert answer_probe(encode_probe(replace(QUESTION, **other), MIN_BYTES), view, now=0) is None


def test_damaged_probes_are_refused_or_get_a_bounded_answer(view: View) -> None:
    chance = random.Random(1)
    for _ in range(3000):
        frame = bytearray(encode_probe(QUESTION, MIN_BYTES))
        frame[chance.randrange(len(frame))] = chance.randrange(256)
        with suppress(MalformedMessage):
            answer = answer_probe(bytes(frame[: chance.choice((None, None, 20, 104))]), view, now=0)
            assert answer is None or len(answer.frame) <= 14 + MAX_BYTES
