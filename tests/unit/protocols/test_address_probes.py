"""An address is free after three probes without an answer."""

from plait.protocols.address_probes import AddressProbes
from plait.protocols.neighbours import Where

WHERE = Where("office", "203.0.113.5")


def until_free(probes: AddressProbes) -> tuple[int, float]:
    """Return the number of probes, and the time at which the address is free."""
    sent = 0
    while (now := probes.next_deadline()) is not None:
        assert probes.due(now) == [WHERE]
        if not probes.step(WHERE, now):
            return sent, round(now, 2)
        sent += 1
    raise AssertionError("it is not probed")


def test_a_new_address_is_free_after_three_probes_and_is_not_probed_again() -> None:
    probes = AddressProbes()
    probes.begin(WHERE, 0)
    assert list(probes.undecided()) == [WHERE]
    assert until_free(probes) == (3, 0.12)
    assert probes.next_deadline() is None


def test_a_conflict_ends_four_seconds_after_the_last_answer() -> None:
    probes = AddressProbes()
    probes.conflict(WHERE, 0)
    assert probes.step(WHERE, 1)
    probes.conflict(WHERE, 1.5)
    assert list(probes.undecided()) == []
    assert until_free(probes) == (3, 5.5)


def test_silence_does_not_count_while_the_switch_is_away() -> None:
    probes = AddressProbes()
    probes.begin(WHERE, 0)
    assert probes.step(WHERE, 0)
    probes.postpone(WHERE, 10)
    assert until_free(probes) == (3, 10.16)
