"""The health of one backend, derived from the results of its checks. No sockets, no clock.

    begin --> a check is under way --> end: good, bad, or unknown
    `rise` good ones in a row --> alive;  `fall` bad ones in a row --> dead

Rule 1: time enters as `now` (monotonic seconds).
Rule 2: two checks begin at most one interval apart, however long they take; a little less, so that checks
that began together spread.
Rule 3: the state changes only by checks with a result; an UNKNOWN one changes nothing.
"""

from collections.abc import Callable
from enum import StrEnum

from plait.model.services import HealthCheck

SHORTEST_STEP = 0.9
"""The shortest pause between two checks, as a part of the interval."""
REFUSALS_APART_S = 1.5
"""A host may refuse datagrams once a second only (RFC 4443, 2.4 f; Linux: icmp_ratelimit), so silence means
that it refuses none only when its last refusal is longer ago."""


class Finding(StrEnum):
    """Result of a check. SILENT: nothing refused the datagram; UNKNOWN: the backend is not to blame."""

    GOOD = "good"
    SILENT = "silent"
    BAD = "bad"
    UNKNOWN = "unknown"


class Course:
    """The health checks of one backend. `is_alive` is the present state: None while there is none.

    `uniform(low, high)` is random; the first check is at once, or so soon that many do not begin together.
    """

    __slots__ = (
        "_check",
        "_last",
        "_next_reason",
        "_quiet_from",
        "_row",
        "_uniform",
        "is_alive",
        "next_at",
        "reason",
    )

    def __init__(
        self,
        check: HealthCheck,
        now: float,
        uniform: Callable[[float, float], float],
        *,
        is_alive: bool | None = None,
        reason: str = "",
        first_within_s: float = 0.0,
    ) -> None:
        self._check = check
        self._uniform = uniform
        self.is_alive = is_alive
        self.reason = reason
        self.next_at = now + uniform(0.0, first_within_s)
        self._last: bool | None = None
        self._row = 0
        self._quiet_from = now
        self._next_reason = ""

    def begin(self, now: float) -> None:
        """Record that a check begins; `next_at` is when the next one is due."""
        step_s = self._check.interval_ms / 1000 * self._uniform(SHORTEST_STEP, 1.0)
        # A late check does not delay the next ones; a missed one is not repeated.
        self.next_at = max(self.next_at + step_s, now)

    def end(self, now: float, finding: Finding, reason: str = "") -> bool:
        """Record the result of a check; return whether the state or the reason of a death has changed."""
        match finding:
            case Finding.UNKNOWN:
                return False
            case Finding.SILENT if now < self._quiet_from:
                return False
            case Finding.BAD:
                self._quiet_from = now + REFUSALS_APART_S
        is_good = finding is not Finding.BAD
        self._row = self._row + 1 if is_good is self._last else 1
        self._last = is_good
        if not is_good and self.is_alive is False:
            return self._renew_reason(reason)
        if is_good is self.is_alive or self._row < self._needed(is_good=is_good):
            return False
        self.is_alive = is_good
        self.reason = "" if is_good else reason
        return True

    def _renew_reason(self, reason: str) -> bool:
        """Take a reason that two checks in a row have: each change is sent to the hosts of all clients."""
        is_repeated, self._next_reason = reason == self._next_reason, reason
        if not is_repeated or reason == self.reason:
            return False
        self.reason = reason
        return True

    def _needed(self, *, is_good: bool) -> int:
        """Without a state the backend counts as alive, so one good check is enough to confirm it."""
        if is_good:
            return 1 if self.is_alive is None else self._check.rise
        return self._check.fall
