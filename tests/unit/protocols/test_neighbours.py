"""Neighbours outside in virtual time: asked, learned, confirmed, forgotten."""

from random import Random

import pytest

from plait.protocols.neighbours import (
    ASK_EVERY_S,
    ASKS,
    HELD_BYTES,
    HELD_FRAMES,
    MAX_NEIGHBOURS,
    REACHABLE_S,
    UNUSED_S,
    Forgotten,
    Learned,
    Neighbours,
    Output,
    Pass,
    SendQuery,
    Unreachable,
    Where,
)
from plait.wire.resolution import ResolvedAddress, Sender

ME = Sender("02:00:00:00:00:01", "203.0.113.20")
GATEWAY = Where("ext", "203.0.113.1")
MAC, OTHER = "02:00:00:00:00:aa", "02:00:00:00:00:bb"
LATEST = 1.5 * REACHABLE_S
"""When a neighbour that answered is to be confirmed at the latest."""


def answer_of(
    mac: str | None = MAC, *, where: Where = GATEWAY, is_solicited: bool = True, is_override: bool = True
) -> ResolvedAddress:
    return ResolvedAddress(where.address, mac, is_solicited, is_override)


class Simulation:
    """A state machine and all that it wanted done."""

    def __init__(self) -> None:
        self.machine = Neighbours(Random(1).uniform)
        self.now = 0.0

    def missing(self, frame: bytes = b"packet", where: Where = GATEWAY) -> list[Output]:
        self.machine.missing(where, ME, frame, self.now)
        return self.machine.take_output()

    def receive_answer(self, answer: ResolvedAddress, network: str = "ext") -> list[Output]:
        self.machine.receive_answer(network, answer, self.now)
        return self.machine.take_output()

    def until(
        self, now: float, counts: dict[Where, int] | None = None, *, answers: bool = False
    ) -> list[Output]:
        """Time passes, deadline by deadline; `counts` are what went to neighbours, who may answer probes."""
        seen: list[Output] = []
        while (due := self.machine.next_deadline()) is not None and due <= now:
            self.now = due
            self.machine.confirm(counts or {}, due)
            self.machine.tick(due)
            wanted = self.machine.take_output()
            seen += wanted
            if answers and any(isinstance(each, SendQuery) and each.mac for each in wanted):
                assert self.receive_answer(answer_of(None)) == [], "it is still there, and where it was"
        self.now = now
        return seen


@pytest.fixture
def neighbours() -> Simulation:
    return Simulation()


def test_the_first_packet_asks_and_waits_and_goes_on_with_the_answer(neighbours: Simulation) -> None:
    assert neighbours.missing(b"one") == [SendQuery(GATEWAY, ME, None)]
    assert neighbours.missing(b"two") == []

    assert neighbours.receive_answer(answer_of()) == [
        Learned(GATEWAY, MAC), Pass(GATEWAY, MAC, b"one"), Pass(GATEWAY, MAC, b"two"),
    ]  # fmt: skip
    assert neighbours.missing(b"three") == [Pass(GATEWAY, MAC, b"three")]


def test_senders_are_informed_when_a_neighbour_does_not_answer(neighbours: Simulation) -> None:
    neighbours.missing(b"one")

    seen = neighbours.until(ASKS * ASK_EVERY_S)

    assert seen == [*[SendQuery(GATEWAY, ME, None)] * (ASKS - 1), Unreachable(GATEWAY, b"one")]
    assert GATEWAY not in neighbours.machine
    assert neighbours.machine.next_deadline() is None
    assert neighbours.missing(b"again") == [SendQuery(GATEWAY, ME, None)]


def test_only_the_last_packets_wait_for_a_neighbour(neighbours: Simulation) -> None:
    frames = [b"%d" % number for number in range(HELD_FRAMES + 4)]
    for frame in frames:
        neighbours.missing(frame)

    passed = [each.frame for each in neighbours.receive_answer(answer_of()) if isinstance(each, Pass)]

    assert passed == frames[-HELD_FRAMES:]


def test_packets_waiting_for_all_neighbours_are_bounded(neighbours: Simulation) -> None:
    frame = bytes(60_000)
    for number in range(20):
        neighbours.missing(frame, Where("ext", f"203.0.113.{number + 1}"))

    released = neighbours.until(ASKS * ASK_EVERY_S)

    held = sum(len(each.frame) for each in released if isinstance(each, Unreachable))
    assert HELD_BYTES - len(frame) <= held <= HELD_BYTES
    neighbours.missing(frame)
    assert [type(each) for each in neighbours.receive_answer(answer_of())] == [Learned, Pass], (
        "room was given back"
    )


def test_no_more_neighbours_than_there_is_room_for_are_asked_for(neighbours: Simulation) -> None:
    for number in range(MAX_NEIGHBOURS):
        neighbours.missing(b"", Where("ext", f"10.0.{number >> 8}.{number & 255}"))

    assert neighbours.missing() == []
    neighbours.until(ASKS * ASK_EVERY_S)
    assert neighbours.missing() == [SendQuery(GATEWAY, ME, None)]


def test_unrequested_answer_adds_no_neighbour(neighbours: Simulation) -> None:
    assert neighbours.receive_answer(answer_of()) == []
    assert neighbours.receive_answer(answer_of(is_solicited=False)) == []
    neighbours.missing()
    assert neighbours.receive_answer(answer_of(), network="another") == []
    assert neighbours.receive_answer(answer_of(None)) == [], "an answer without a MAC says nothing yet"
    assert GATEWAY in neighbours.machine


def test_an_announcement_changes_the_mac_of_one_that_is_known(neighbours: Simulation) -> None:
    neighbours.missing()
    neighbours.receive_answer(answer_of())

    assert neighbours.receive_answer(answer_of(OTHER, is_solicited=False)) == [Learned(GATEWAY, OTHER)]
    assert neighbours.missing(b"p") == [Pass(GATEWAY, OTHER, b"p")]


def test_a_word_that_must_not_override_makes_us_ask_the_one_that_is_known(
    neighbours: Simulation,
) -> None:
    neighbours.missing()
    neighbours.receive_answer(answer_of())

    assert neighbours.receive_answer(answer_of(OTHER, is_override=False)) == [SendQuery(GATEWAY, ME, MAC)]
    assert neighbours.machine.mac(GATEWAY) == MAC


def test_one_in_use_is_asked_again_and_again_and_stays(neighbours: Simulation) -> None:
    neighbours.missing()
    neighbours.receive_answer(answer_of())

    for count in range(5):
        seen = neighbours.until(neighbours.now + LATEST, {GATEWAY: count}, answers=True)
        assert set(seen) == {SendQuery(GATEWAY, ME, MAC)}
    assert neighbours.machine.mac(GATEWAY) == MAC


def test_one_in_use_that_does_not_answer_is_forgotten_after_a_few_probes(
    neighbours: Simulation,
) -> None:
    neighbours.missing()
    neighbours.receive_answer(answer_of())

    seen = neighbours.until(LATEST + ASKS * ASK_EVERY_S, {GATEWAY: 1})

    assert seen == [*[SendQuery(GATEWAY, ME, MAC)] * ASKS, Forgotten(GATEWAY)]
    assert neighbours.machine.next_deadline() is None


def test_one_that_nobody_uses_is_left_in_peace_and_forgotten_in_the_end(
    neighbours: Simulation,
) -> None:
    neighbours.missing()
    neighbours.receive_answer(answer_of())
    counts = {GATEWAY: 7}
    used_since = neighbours.until(LATEST, counts, answers=True)
    assert used_since == [SendQuery(GATEWAY, ME, MAC)]

    assert neighbours.until(neighbours.now + UNUSED_S - 2 * REACHABLE_S, counts) == []
    assert neighbours.until(neighbours.now + 4 * REACHABLE_S, counts) == [Forgotten(GATEWAY)]


def test_without_counters_everybody_counts_as_used(neighbours: Simulation) -> None:
    neighbours.missing()
    neighbours.receive_answer(answer_of())

    assert neighbours.until(LATEST)[0] == SendQuery(GATEWAY, ME, MAC)


def test_those_known_before_a_restart_are_confirmed_before_long_and_not_at_once(
    neighbours: Simulation,
) -> None:
    places = [Where("ext", f"203.0.113.{number}") for number in range(1, 21)]
    for place in places:
        neighbours.machine.recall(place, MAC, 0.0)
    assert neighbours.missing(b"p", places[0]) == [Pass(places[0], MAC, b"p")]

    early = {each.where for each in neighbours.until(REACHABLE_S / 2) if isinstance(each, SendQuery)}
    late = {each.where for each in neighbours.until(REACHABLE_S) if isinstance(each, SendQuery)}

    assert early < {*places}
    assert early | late == {*places}


def test_a_forgotten_network_takes_what_waits_along(neighbours: Simulation) -> None:
    neighbours.missing()
    neighbours.machine.forget(GATEWAY)

    assert neighbours.machine.take_output() == [Forgotten(GATEWAY)]
    assert neighbours.receive_answer(answer_of()) == []
    assert neighbours.machine.next_deadline() is None


def test_a_pinned_neighbour_is_asked_for_until_it_answers() -> None:
    simulation = Simulation()
    simulation.machine.pin([GATEWAY], 0)
    assert simulation.until(REACHABLE_S) == [SendQuery(GATEWAY, None, None)] * (ASKS + 1)
    assert simulation.missing() == [SendQuery(GATEWAY, ME, None)]
    assert simulation.receive_answer(answer_of()) == [Learned(GATEWAY, MAC), Pass(GATEWAY, MAC, b"packet")]


def test_an_unused_neighbour_stays_while_it_is_pinned_and_is_not_asked_as_its_last_sender() -> None:
    simulation, counts = Simulation(), {GATEWAY: 1}
    simulation.machine.pin([GATEWAY], 0)
    simulation.missing()
    simulation.receive_answer(answer_of())
    simulation.until(LATEST, counts, answers=True)
    assert set(simulation.until(2 * UNUSED_S, counts, answers=True)) == {SendQuery(GATEWAY, None, MAC)}
    simulation.machine.pin([], simulation.now)
    assert simulation.until(3 * UNUSED_S, counts, answers=True) == [Forgotten(GATEWAY)]
