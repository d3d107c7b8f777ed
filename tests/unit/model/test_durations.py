"""Every command reads a duration alike."""

from fractions import Fraction
from random import Random

import pytest

from plait.features.devices.fields import expiry
from plait.features.logs.query import since_ns
from plait.model import spelling
from plait.model.checks import Invalid

UNITS_NS = {"ns": 1, "us": 10**3, "ms": 10**6, "s": 10**9, "m": 60 * 10**9, "min": 60 * 10**9}
UNITS_NS |= {"h": 3600 * 10**9, "d": 86400 * 10**9}
NOW_S = 1_798_891_200


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        *((each, "5400") for each in ("5400", "90m", "90M", "90min", " 90 min ", "1.5h", "1h30m", "30m 1h")),
        *((each, "300") for each in ("5m", "+5m", "5.m", "005m", "\N{FULLWIDTH DIGIT FIVE}m")),
        *((each, "0.5") for each in ("0.5", ".5s", "500ms", "500MS", "500000us", "500000000ns")),
        *((each, "0.000001") for each in ("1\N{MICRO SIGN}s", "1\N{GREEK SMALL LETTER MU}s")),
        *((each, "0") for each in ("0", "0s", "0.0d")),
        ("1d1h1m1s1ms1us1ns", "90061.001001001"),
    ],
)
def test_each_spelling_has_its_value(text: str, seconds: str) -> None:
    assert spelling.exact_seconds(text) == Fraction(seconds)


@pytest.mark.parametrize("text", ["", "m", ".s", "-5m", "1h30", "1 30", "1,5h", "1e3", "1w", "1:30", "never"])
def test_another_text_is_refused_with_examples(text: str) -> None:
    with pytest.raises(Invalid, match=f"^time {text!r} can't be read: write seconds, or like 500ms"):
        spelling.seconds(text)


def test_a_duration_that_no_record_can_hold_is_refused() -> None:
    assert spelling.seconds("999999999d") == 999_999_999 * 86400
    with pytest.raises(Invalid, match="is too long"):
        spelling.seconds("999999999999d")


def test_a_bare_number_is_no_duration_where_a_date_is_valid() -> None:
    assert since_ns("90", now_ns=NOW_S * 10**9) == 90 * 10**9
    with pytest.raises(Invalid, match="write it like 8h"):
        expiry("90", NOW_S)


def test_all_commands_read_a_sum_of_random_parts_alike() -> None:
    rng = Random(1)
    for _ in range(500):
        parts = [(rng.randrange(10_000), rng.choice(list(UNITS_NS))) for _ in range(rng.randint(1, 6))]
        gap = rng.choice(("", " "))
        text = gap.join(f"{hundredths / 100:g}{gap}{unit}" for hundredths, unit in parts)
        text = rng.choice((text, text.upper()))
        time_ns = Fraction(sum(hundredths * UNITS_NS[unit] for hundredths, unit in parts), 100)
        assert spelling.seconds(text) == float(time_ns / 10**9)
        assert since_ns(text, now_ns=NOW_S * 10**9) == NOW_S * 10**9 - int(time_ns)
        assert expiry(text, NOW_S) == int(NOW_S + float(time_ns / 10**9))
        time_ms = time_ns // 10**6
        assert spelling.exact_seconds(spelling.duration_text(time_ms)) * 1000 == time_ms
