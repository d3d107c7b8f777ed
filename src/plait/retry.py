"""When to try again: waits that double from attempt to attempt. No clock, no sockets.

Retry    until an attempt succeeds: requests to a store, a daemon, an engine
Redial   connections that may end: after one that lasted, the wait is the shortest again
"""

import logging
import random
from collections.abc import Callable

FIRST_RETRY_S = 0.1
LAST_RETRY_S = 1.0
"""The longest pause between two attempts, and so the delay of changes after the store has come back."""


class Retry:
    """How long to wait before the next attempt: doubles from attempt to attempt up to `last_s`.

    `uniform(low, high)` spreads the attempts, so that a cluster whose store returns does not ask all at once.
    """

    __slots__ = ("_attempts", "_first_s", "_last_s", "_uniform")

    def __init__(
        self,
        uniform: Callable[[float, float], float] = random.uniform,
        *,
        first_s: float = FIRST_RETRY_S,
        last_s: float = LAST_RETRY_S,
    ) -> None:
        if not 0 < first_s <= last_s:
            raise ValueError(
                f"waits from {first_s} to {last_s} s: the first must be positive, and not the longer"
            )
        self._uniform = uniform
        self._first_s = first_s
        self._last_s = last_s
        self._attempts = 0

    def succeeded(self) -> None:
        self._attempts = 0

    @property
    def level(self) -> int:
        """The log level for a failed attempt: a warning only once, until an attempt succeeds."""
        return logging.DEBUG if self._attempts else logging.WARNING

    @property
    def longest_s(self) -> float:
        """The next wait, if it is not shortened at random."""
        return min(self._last_s, self._first_s * 2.0 ** min(self._attempts, 16))

    def next_delay_s(self) -> float:
        longest_s = self.longest_s
        self._attempts += 1
        return longest_s * self._uniform(0.5, 1.0)


class Redial:
    """Waits between connections to one peer, from `first_s` to `last_s`. `now` is monotonic seconds.

    A connection that broke at once does not shorten them: a peer that accepts and hangs up is not hammered.
    """

    def __init__(self, first_s: float, last_s: float) -> None:
        self._retry = Retry(lambda low, high: high, first_s=first_s, last_s=last_s)
        self._connected_at: float | None = None

    def connected(self, now: float) -> None:
        """Note that the connection is established."""
        self._connected_at = now

    def failed(self, now: float) -> float:
        """An attempt failed, or the connection was lost: return how long to wait, in seconds."""
        if self._connected_at is not None and now - self._connected_at >= self._retry.longest_s:
            self._retry.succeeded()
        self._connected_at = None
        return self._retry.next_delay_s()
