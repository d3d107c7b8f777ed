"""Reconnect to this host's switch, quickly at first, because it forwards nothing without flows."""

import asyncio

from plait.retry import Redial

FIRST_WAIT_S = 0.01
LAST_WAIT_S = 2.0
EAGER_WAIT_S = 0.025


class Reconnect:
    """`Redial` on the loop's clock.

    For `eager_s` after a connection is lost, attempts follow each other closely: with waits that double, a
    switch that takes a second to restart could be without flows for another.
    """

    def __init__(self, *, eager_s: float = 0.0) -> None:
        self._eager_s = eager_s
        self._lost_at: float | None = None
        self._redial = Redial(FIRST_WAIT_S, LAST_WAIT_S)
        self._clock = asyncio.get_running_loop().time
        self._reason: str | None = None

    def connected(self) -> None:
        self._redial.connected(self._clock())
        self._reason = self._lost_at = None

    def is_new(self, reason: str) -> bool:
        """Whether the previous attempt failed for another reason: an unchanged one is logged once."""
        is_other, self._reason = reason != self._reason, reason
        return is_other

    async def wait(self) -> None:
        """Wait before the next attempt, after a failed attempt or a lost connection."""
        await asyncio.sleep(self.failed(self._clock()))

    def failed(self, now: float) -> float:
        """Return the seconds to wait. The first wait stays long if the switch hangs up again and again."""
        wait_s = self._redial.failed(now)
        if self._lost_at is None:
            self._lost_at = now
        elif now - self._lost_at < self._eager_s:
            return min(wait_s, EAGER_WAIT_S)
        return wait_s
