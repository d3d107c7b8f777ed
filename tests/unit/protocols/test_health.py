"""The course of a backend's checks: when they begin, and what becomes of its word."""

from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from plait.model.services import Check, HealthCheck
from plait.protocols.health import REFUSALS_APART_S, Course, Finding

GOOD, BAD, SILENT, UNKNOWN = Finding.GOOD, Finding.BAD, Finding.SILENT, Finding.UNKNOWN


def highest(low: float, high: float) -> float:
    return high


def lowest(low: float, high: float) -> float:
    return low


def course(
    *,
    rise: int = 1,
    fall: int = 1,
    is_alive: bool | None = None,
    uniform: Callable[[float, float], float] = highest,
) -> Course:
    check = HealthCheck(Check.TCP, interval_ms=1000, timeout_ms=500, rise=rise, fall=fall)
    return Course(check, 100.0, uniform, is_alive=is_alive)


def words(of: Course, *findings: Finding, apart_s: float = 1.0) -> list[bool | None]:
    """The word after each finding."""
    verdicts = []
    for number, finding in enumerate(findings):
        of.end(100.0 + number * apart_s, finding, "refused")
        verdicts.append(of.is_alive)
    return verdicts


def test_the_first_good_check_says_that_it_is_alive_whatever_rise_is() -> None:
    made = course(rise=3)
    assert made.end(100.0, GOOD)
    assert made.is_alive is True


@pytest.mark.parametrize(
    ("rise", "fall", "findings", "expected"),
    [
        (1, 1, [GOOD, BAD, GOOD], [True, False, True]),
        (1, 3, [GOOD, BAD, BAD, GOOD, BAD, BAD, BAD], [True, True, True, True, True, True, False]),
        (2, 1, [GOOD, BAD, GOOD, BAD, GOOD, GOOD], [True, False, False, False, False, True]),
        (1, 2, [BAD, BAD], [None, False]),
        (2, 2, [BAD, UNKNOWN, BAD, GOOD, UNKNOWN, GOOD], [None, None, False, False, False, True]),
    ],
)
def test_rise_and_fall_count_checks_in_a_row_and_what_says_nothing_breaks_no_row(
    rise: int, fall: int, findings: list[Finding], expected: list[bool | None]
) -> None:
    assert words(course(rise=rise, fall=fall), *findings) == expected


def test_the_reason_of_a_dead_backend_follows_its_checks() -> None:
    made = course(is_alive=True)
    reasons = ["IPv4", "IPv6", "IPv4", "IPv6", "IPv6", "IPv6"]
    assert [made.end(100.0, BAD, each) for each in reasons] == [True, False, False, False, True, False]
    assert made.reason == "IPv6"


def test_a_change_is_reported_once_and_only_a_bad_one_has_a_reason() -> None:
    made = course(is_alive=True)
    assert [made.end(100.0 + at, BAD, f"reason {at}") for at in range(3)] == [True, False, False]
    assert made.reason == "reason 0"
    assert made.end(104.0, GOOD)
    assert made.reason == ""


def test_the_word_of_the_last_run_stands_until_checks_say_otherwise() -> None:
    dead = course(is_alive=False)
    assert not dead.end(100.0, BAD)
    assert not course(is_alive=True).end(100.0, GOOD)


def test_silence_after_a_refusal_says_nothing_until_another_one_could_have_come() -> None:
    made = course()
    assert made.end(100.0, BAD, "refused")
    assert not made.end(100.0 + REFUSALS_APART_S - 0.01, SILENT)
    assert made.is_alive is False
    assert made.end(100.0 + REFUSALS_APART_S, SILENT)
    assert made.is_alive is True


def test_checks_of_a_dead_backend_that_refuses_once_a_second_never_say_that_it_lives() -> None:
    made = course()
    findings = [BAD if number % 10 == 0 else SILENT for number in range(100)]
    assert words(made, *findings, apart_s=0.1) == [False] * 100


def test_checks_begin_an_interval_apart_however_long_they_take() -> None:
    made = course()
    begun = []
    for late_s in (0.0, 0.3, 0.05, 0.0):
        begun.append(made.next_at)
        made.begin(made.next_at + late_s)
    assert begun == [100.0, 101.0, 102.0, 103.0]


def test_missed_checks_are_not_repeated() -> None:
    made = course()
    made.begin(100.0)
    made.begin(107.5)
    assert made.next_at == 107.5
    made.begin(107.5)
    assert made.next_at == 108.5


def test_those_that_begin_together_spread_and_never_wait_longer_than_the_interval() -> None:
    made = course(uniform=lowest)
    made.begin(100.0)
    assert made.next_at == pytest.approx(100.9)


@given(
    rise=st.integers(1, 4),
    fall=st.integers(1, 4),
    findings=st.lists(st.sampled_from(list(Finding)), max_size=60),
    apart_s=st.floats(0.01, 5.0),
)
def test_a_word_changes_only_by_as_many_findings_of_its_kind_as_it_takes(
    rise: int, fall: int, findings: list[Finding], apart_s: float
) -> None:
    made = course(rise=rise, fall=fall)
    now, before = 100.0, made.is_alive
    row: list[bool] = []
    for finding in findings:
        now += apart_s
        is_changed = made.end(now, finding, "bad")
        if finding is not UNKNOWN:
            row.append(finding is not BAD)
        assert is_changed == (made.is_alive is not before)
        if is_changed:
            wanted = (1 if before is None else rise) if made.is_alive else fall
            counted = [each for each in row if each is made.is_alive]
            assert finding is not UNKNOWN
            assert len(counted) >= wanted
            assert row[-1] is made.is_alive
        before = made.is_alive


@given(
    late_s=st.lists(st.floats(0.0, 5.0), min_size=1, max_size=30),
    share=st.floats(0.0, 1.0),
)
def test_the_next_check_is_never_due_later_than_an_interval_after_this_one_began(
    late_s: list[float], share: float
) -> None:
    made = course(uniform=lambda low, high: low + share * (high - low))
    for late in late_s:
        began = made.next_at + late
        made.begin(began)
        assert began <= made.next_at <= began + 1.0
