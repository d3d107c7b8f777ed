"""Two hosts change their keys in random orders of events: packets have a way after each event."""

from dataclasses import dataclass, field
from itertools import count
from random import Random

import pytest
from msgspec.structs import replace
from tests.unit.features.encryption.test_peers import host, key

from plait.features.encryption import handover
from plait.features.encryption.handover import HandoverReply, HandoverState, PairEnd, Phase
from plait.model.underlay.mesh import MeshHost


@dataclass
class Side:
    """A host. Its main device has the keys of `here` and `there`; `unread` are the other's later records."""

    here: MeshHost
    there: MeshHost
    unread: list[MeshHost] = field(default_factory=list)
    detour_key: str = ""
    end: PairEnd = field(default_factory=PairEnd)
    stance: HandoverState | None = None
    reply: HandoverReply | None = None

    def reaches(self, other: "Side", *, by_detour: bool) -> bool:
        if by_detour:
            return "" != self.end.peer_key == other.detour_key and "" != other.end.peer_key == self.detour_key
        return (self.there.public_key, self.here.public_key) == (
            other.here.public_key,
            other.there.public_key,
        )


class Pair:
    """The events, each on host `one`."""

    def __init__(self) -> None:
        one, two = (replace(host(number), key_made_at=1) for number in (1, 2))
        self.sides = Side(one, two), Side(two, one)
        self._keys = map(key, count(3))

    def begin(self, one: Side, other: Side) -> None:
        one.detour_key = one.detour_key or next(self._keys)
        one.here = replace(one.here, detour_key=one.detour_key)
        other.unread.append(one.here)

    def read(self, one: Side, other: Side) -> None:
        if one.unread:
            one.there = one.unread.pop(0)

    def step(self, one: Side, other: Side) -> None:
        one.end, one.reply = handover.step(one.here, one.there, one.end, one.reply), None
        is_open = one.end.peer_key or handover.is_needed(one.here, one.there)
        one.detour_key = (one.detour_key or next(self._keys)) if is_open else ""
        one.stance = handover.stance_of(one.here, one.there, one.end, detour_key=one.detour_key)

    def ask(self, one: Side, other: Side) -> None:
        if one.stance is not None and other.stance is not None:
            phase = one.stance.phase
            probes = handover.may_probe(phase, other.stance, leads=one is self.sides[0])
            has_passed = probes and one.reaches(other, by_detour=not phase.is_diverted)
            one.reply = HandoverReply(stance=other.stance, asked_in=phase, has_passed=has_passed)

    def replace_key(self, one: Side, other: Side) -> None:
        if one.reply is not None and handover.is_held(one.here, one.reply):
            one.here = replace(one.here, public_key=next(self._keys), detour_key="")
            other.unread.append(one.here)

    def restart(self, one: Side, other: Side) -> None:
        one.stance = one.reply = None


@pytest.mark.ci
def test_packets_have_a_way_in_any_order_of_events_and_every_change_ends() -> None:
    for seed in range(200):
        random, pair = Random(seed), Pair()
        orders = pair.sides, pair.sides[::-1]
        usual = pair.read, pair.step, pair.ask, pair.replace_key
        weights = random.choice((2, 10)), 30, 30, 10, random.choice((1, 3)), 1
        for event in random.choices((*usual, pair.begin, pair.restart), weights, k=600):
            event(*random.choice(orders))
            assert all(one.reaches(other, by_detour=one.end.is_diverted) for one, other in orders), seed
        for order in orders * 40:
            for event in usual:
                event(*order)
        assert [(side.end, side.detour_key) for side in pair.sides] == [(PairEnd(), "")] * 2, seed


def test_an_end_does_not_divert_while_the_other_may_be_about_to_remove_its_peer() -> None:
    here, there = replace(host(1), detour_key=key(6)), replace(host(2), key_made_at=1)
    reply = HandoverReply(stance=HandoverState(Phase.CLOSED), asked_in=Phase.OPENING, has_passed=True)
    assert handover.step(here, there, PairEnd(key(7)), reply) == PairEnd(key(7))


def test_the_key_in_the_store_comes_before_the_one_in_an_answer() -> None:
    changing = replace(host(2), key_made_at=1, detour_key=key(7))
    reply = HandoverReply(stance=HandoverState(Phase.OPENING, key(8)), asked_in=Phase.ASKING)
    assert handover.step(host(1), changing, PairEnd(), reply) == PairEnd(key(7))


@pytest.mark.parametrize(
    "stance",
    [HandoverState(), HandoverState(Phase.ASKING, key(1)), HandoverState(Phase.HOLDING, key(1), key(2))],
)
def test_a_stance_survives_its_text_and_damage_raises_nothing(stance: HandoverState) -> None:
    text, random = str(stance), Random(1)
    assert handover.parse_stance(text) == stance
    for at in range(len(text)):
        assert handover.parse_stance(text[:at] + random.choice("\0-!") + text[at + 1 :]) is None
