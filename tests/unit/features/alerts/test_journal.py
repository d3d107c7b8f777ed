"""The messages and the records that follow from a series of verdicts."""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from plait.features.alerts.journal import (
    DAY_S,
    MAX_AGE_S,
    MAX_INCIDENTS,
    MAX_NEWS,
    MAX_OPEN,
    Journal,
    joined_outages,
)
from plait.features.alerts.model import Incident, JournalRecord, Stage
from plait.model.codec import encode
from plait.model.entities import Problem
from plait.model.health import fault_kinds
from plait.store.api import MAX_COMMIT_BYTES

T0 = 1e9
DB = fault_kinds.SERVICE_UNHEALTHY(service="db", host="h1", container="c", options="").of(
    "application", "db", seen_by="h1"
)
DEAD = fault_kinds.HOST_DEAD(details="", alternative="").of("host", "h1")
UNREACHABLE = fault_kinds.HOST_UNREACHABLE(hosts="h2", details="").of("host", "h1")


def messages(verdict: Callable[[int], list[Problem]], until_s: float, step_s: int = 5) -> dict[int, str]:
    """Return the messages by their times, like "+h1 +db" for two starts."""
    journal, sent = Journal(), {}
    for time_s in range(0, int(until_s), step_s):
        problems = verdict(time_s)
        journal.observe_news((problem for problem in problems if problem.is_news), T0 + time_s)
        problems = [problem for problem in problems if not problem.is_news]
        journal.observe(problems, T0 + time_s, silent={"h1"} if DEAD in problems else set())
        journal.announce(T0 + time_s, lambda problem: False)
        if unsent := journal.unsent():
            sent[time_s] = " ".join(" +-"[incident.due] + incident.problem.name for incident in unsent)
            journal.mark_sent(unsent)
    return sent


def during(*spans: tuple[Problem, int, int]) -> Callable[[int], list[Problem]]:
    return lambda time_s: [problem for problem, start, end in spans if start <= time_s < end]


def test_a_start_and_an_end_are_each_sent_once_after_a_minute() -> None:
    assert messages(during((DB, 0, 300)), 900) == {60: "+db", 360: "-db"}


def test_a_planned_problem_is_sent_after_ten_minutes_or_a_minute_after_it_became_a_failure() -> None:
    stopped = replace(DB, is_planned=True)
    assert messages(during((stopped, 0, 900)), 900) == {600: "+db"}
    assert messages(during((stopped, 0, 550), (DEAD, 100, 900), (DB, 600, 620)), 900) == {160: "+h1"}
    assert messages(during((stopped, 0, 200), (DB, 200, 900)), 900) == {260: "+db"}
    assert messages(during((stopped, 0, 200), (DB, 200, 220), (stopped, 220, 400)), 900) == {}


def test_an_end_is_sent_although_the_clock_was_set_back_after_it() -> None:
    journal = Journal()
    for problems, now in (([DB], 2 * T0), ([DB], 2 * T0 + 60), ([], 2 * T0 + 70), ([], T0), ([], T0 + 60)):
        journal.observe(problems, now)
        journal.announce(now, lambda problem: False)
    assert [incident.due for incident in journal.incidents] == [Stage.END]


def test_ten_slow_deployments_in_a_row_send_nothing() -> None:
    assert messages(during(*((DB, start, start + 40) for start in range(0, 600, 60))), 900) == {}


def test_a_failure_is_one_message_with_its_consequences_although_its_code_changes() -> None:
    verdict = during((UNREACHABLE, 0, 100), (DEAD, 100, 300), (DB, 20, 325))
    assert messages(verdict, 900) == {60: "+h1 +db", 360: "-h1 -db"}


def test_a_problem_does_not_end_while_its_host_is_silent() -> None:
    verdict = during((DB, 0, 200), (DEAD, 200, 500), (DB, 520, 900))
    assert messages(verdict, 900) == {60: "+db", 260: "+h1", 560: "-h1"}


def test_a_problem_that_is_mostly_present_is_sent_although_it_never_lasts() -> None:
    assert list(messages(lambda time_s: [DB] * (time_s % 60 < 50), 3600).values()) == ["+db"]


@pytest.mark.parametrize("period_s", [240, 900, 3840, 22_000])
def test_a_flapping_problem_sends_at_most_14_messages_a_day_and_its_end(period_s: int) -> None:
    sent = messages(lambda time_s: [DB] * (time_s % period_s < 120 and time_s < DAY_S), 1.3 * DAY_S, 60)
    assert 2 <= len(sent) <= 14
    assert list(sent.values()) == ["+db", "-db"] * (len(sent) // 2)


def test_an_end_that_becomes_due_during_a_request_is_not_lost() -> None:
    journal = Journal()
    journal.observe([DB], T0)
    journal.announce(T0 + 60, lambda problem: False)
    on_its_way = journal.unsent()
    journal.observe([], T0 + 61)
    journal.announce(T0 + 121, lambda problem: True)
    journal.mark_sent(on_its_way)
    assert [incident.due for incident in journal.unsent()] == [Stage.END]


def test_the_journal_is_bounded_in_number_size_and_age() -> None:
    journal, long = Journal(), '"' * 5000
    fields = dict.fromkeys(("kind", "text", "remedy", "project", "peer", "code", "subject", "seen_by"), long)
    for turn in range(4):
        problems = [Problem(name=f"{turn}-{number}{long}", **fields) for number in range(MAX_OPEN + 5)]
        journal.observe_news(problems, T0 + 20 * turn)
        journal.observe(problems, T0 + 20 * turn)
    assert (len(journal.incidents), len(journal.news)) == (MAX_INCIDENTS - MAX_NEWS, MAX_NEWS)
    record = JournalRecord(incidents=tuple(journal.incidents), news=tuple(journal.news))
    assert len(encode(record)) < MAX_COMMIT_BYTES
    journal.observe([], T0 + 100)
    journal.observe([], T0 + 101 + MAX_AGE_S)
    assert journal.incidents == []


MANY = [fault_kinds.STALE_NAT(error="").of("host", f"n{number}") for number in range(MAX_OPEN)]


def test_a_full_journal_says_so_and_sends_the_rest_when_it_has_room() -> None:
    sent = messages(lambda time_s: MANY[time_s >= 300 :] + [DB] * (time_s >= 120), 540, 60)
    del sent[60]
    assert sent == {180: "+", 360: "-n0", 480: "- +db"}  # The cluster has no name.


def test_accepted_problems_give_way() -> None:
    journal, is_muted = Journal(), lambda problem: problem.kind == "host"
    for time_s, problems in ((0, MANY), (60, [*MANY, DB]), (120, [*MANY, DB])):
        journal.observe(problems, T0 + time_s, is_muted=is_muted)
        journal.announce(T0 + time_s, is_muted)
    assert [incident.problem.name for incident in journal.unsent()] == ["db"]
    assert len(journal.incidents) == MAX_OPEN


DROP = Problem(kind="application", name="drop", text="dropped", is_notice=True, is_news=True)


def test_news_is_sent_once_without_an_end_until_it_was_absent_for_eight_days() -> None:
    nights = [(DROP, int(day * DAY_S), int((day + 0.5) * DAY_S)) for day in (0, 1, 2, 9, 18)]
    assert messages(during(*nights), 20 * DAY_S, 3600) == {3600: "+drop", 18 * DAY_S + 3600: "+drop"}
    assert messages(during((DROP, 0, 50)), 900) == {}, "a rule has allowed it in time"


def test_a_flood_of_news_is_one_message_and_delays_no_problem() -> None:
    flood = [replace(DROP, subject=str(number)) for number in range(2 * MAX_OPEN)]
    sent = messages(lambda time_s: flood + [DB] * (time_s >= 120), 300, 60)
    assert sent == {60: " ".join(["+drop"] * MAX_NEWS), 180: "+db"}


def test_past_news_makes_room_for_new() -> None:
    past = [replace(DROP, subject=str(number)) for number in range(MAX_NEWS)]
    assert messages(lambda time_s: past if time_s < 120 else [DROP], 300, 60)[180] == "+drop"


def test_the_outages_that_two_hosts_have_seen_at_once_are_one() -> None:
    spans = (0, 40), (20, 90), (95, 100), (500, 600)
    outages = [Incident(problem=DEAD, started=T0 + start, ended=T0 + end) for start, end in spans]
    joined = joined_outages([*outages, Incident(problem=DB, started=T0 + 30, ended=T0 + 35)])
    assert [(one.started - T0, one.ended - T0) for one in joined] == [(0, 100), (30, 35), (500, 600)]
