"""The spellings of `--since` and `--tail`. tests/lab/logs compares them with `docker logs`."""

import random
import time
from contextlib import suppress

import pytest

from plait.features.logs.query import since_ns, tail_of
from plait.model.checks import Invalid

S = 10**9
NOON = 1_798_891_200 * S
"""2027-01-02T12:00:00Z."""


@pytest.fixture(autouse=True)
def two_hours_east():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "EET-2")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    ("text", "before_noon_ns"),
    [
        ("42m", 2520 * S),
        ("1h30m10s", 5410 * S),
        ("1.5h", 5400 * S),
        ("300ms", 300_000_000),
        ("90 min", 5400 * S),
        ("2d", 172_800 * S),
        ("0s", 0),
        ("0", NOON),
        ("999999h", NOON),
        ("1798891199", S),
        ("1798891199.999999999", 1),
        ("2027-01-02T11:59:59.999999999Z", 1),
        ("2027-01-02T04:00:00-07:00", 3600 * S),
        ("2027-01-02T11Z", 3600 * S),
        ("2027-01-02Z", 12 * 3600 * S),
        ("2027-01-02+02:00", 14 * 3600 * S),
        ("2027-01-02", 14 * 3600 * S),
        ("2027-01-02T13:59", 60 * S),
        ("2027-01-02 13:59:59.5", S // 2),
    ],
)
def test_since_reads_docker_s_spellings(text, before_noon_ns):
    assert NOON - since_ns(text, now_ns=NOON) == before_noon_ns


@pytest.mark.parametrize(
    "text", ["", "yesterday", "-5m", " 5", "5.", "2027-02-30", "13:00", "1798891199000", "١٢"]
)
def test_a_wrong_time_is_named(text):
    with pytest.raises(Invalid, match=f"^{text!r} is .*: write "):
        since_ns(text, now_ns=NOON)


def test_tail_is_a_number_or_all():
    assert [tail_of(text) for text in ("0", "100", "all", "-1")] == [0, 100, None, None]
    with pytest.raises(Invalid, match="'ten' is not a number of lines"):
        tail_of("ten")


def test_any_text_is_a_time_that_docker_takes_or_is_refused():
    chance, parts = (
        random.Random(1),
        ["2027-01-02", "0001-01-01", "9999-12-31", *"T Z+-:.09hms", "24", "9" * 19],
    )
    for _ in range(3000):
        with suppress(Invalid):
            text = "".join(chance.choices(parts, k=chance.randint(1, 7)))
            assert 0 <= since_ns(text, now_ns=NOON) < 1 << 63
