"""A request for logs, and the spellings of `docker logs` for its values. Pure.

Source: moby, api/types/time/timestamp.go.
"""

import re
from contextlib import suppress
from datetime import datetime
from fractions import Fraction
from typing import NamedTuple

from plait.model import spelling
from plait.model.checks import Invalid

PATH = "/api/v1/logs"
SECOND_NS = 10**9
_LARGEST = (1 << 63) - 1
_UNIX = re.compile(r"[0-9]{1,19}(?:\.[0-9]{1,19})?")
_DATE = re.compile(
    r"(\d{4}-\d\d-\d\d)(?:[T ](\d\d(?::\d\d(?::\d\d)?)?)(?:(?<=:\d\d:\d\d)(\.\d{1,19}))?)?(Z|[+-]\d\d:\d\d)?",
    re.ASCII,
)


class LogQuery(NamedTuple):
    """The logs of the containers `names`. `tail` None: all lines. Times count from 1970; 0: no limit.

    `follows_restarts`: with `follows`, a container is followed like a service.
    """

    names: tuple[str, ...]
    follows: bool = False
    tail: int | None = None
    since_ns: int = 0
    has_timestamps: bool = False
    until_ns: int = 0
    follows_restarts: bool = False


def tail_of(text: str) -> int | None:
    """Return a number of lines; None for `all`, and like Docker for a negative one. Raises Invalid."""
    if re.fullmatch(r"all|-[1-9][0-9]{0,17}", text):
        return None
    if not re.fullmatch(r"[0-9]{1,18}", text):
        raise Invalid(f"{text[:40]!r} is not a number of lines", "write one like 100, or all")
    return int(text)


def since_ns(text: str, *, now_ns: int) -> int:
    """Return the moment that a duration before now, a date or a Unix time means. Raises Invalid."""
    if spelling.is_duration(text):
        moment = now_ns - int(spelling.exact_seconds(text) * SECOND_NS)
    elif _UNIX.fullmatch(text):
        moment = int(Fraction(text) * SECOND_NS)
    elif (dated := date_ns(text)) is not None:
        moment = dated
    else:
        raise Invalid(
            f"{text[:40]!r} is not a time",
            "write a duration like 42m or 1h30m, a date like 2027-01-02T13:23:37Z, or a Unix time",
        )
    if moment > _LARGEST:
        raise Invalid(f"{text[:40]!r} is after the year 2262", "write a Unix time in seconds")
    return max(0, moment)


def date_ns(text: str) -> int | None:
    """Return the moment of a date by RFC 3339, or of its beginning. Without a zone it is local time."""
    if found := _DATE.fullmatch(text):
        day, time, fraction, zone = found.groups("")
        with suppress(ValueError, OverflowError, OSError):
            seconds = int(datetime.fromisoformat(f"{day}T{time or '00'}{zone}").timestamp())
            return int((seconds + Fraction(fraction or 0)) * SECOND_NS)
    return None
