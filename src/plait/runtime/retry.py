"""The retry loop, whose pauses double from attempt to attempt.

    async for retry in Retry():
        try:
            await write()
            break
        except StoreError as error:
            log.log(retry.level, "records can't be written, trying again", reason=str(error))

The loop pauses before each pass but the first, and never ends by itself. A loop that follows a stream stays
in it, and calls `succeeded` when the stream works.
"""

import random
from collections.abc import Callable
from time import monotonic
from typing import TYPE_CHECKING, Self

if TYPE_CHECKING:
    import asyncio

FIRST_RETRY_S = 0.1
LAST_RETRY_S = 1.0
"""The longest pause between two attempts, and so the delay of changes after the store has come back."""
EAGER_RETRY_S = 0.025


class Retry:
    """Attempts with pauses from `first_s` to `last_s` between them. A pause ends early when `wake` is set.

    `uniform(low, high)` spreads the attempts, so that a cluster whose store returns does not ask all at once.
    """

    def __init__(
        self,
        uniform: Callable[[float, float], float] = random.uniform,
        *,
        first_s: float = FIRST_RETRY_S,
        last_s: float = LAST_RETRY_S,
        wake: "asyncio.Event | None" = None,
    ) -> None:
        if not 0 < first_s <= last_s:
            raise ValueError(
                f"waits from {first_s} to {last_s} s: the first must be positive, and not the longer"
            )
        self._uniform = uniform
        self._first_s = first_s
        self._last_s = last_s
        self._wake = wake
        self._attempts = 0
        self._reason: str | None = None
        self._has_begun = False

    def __aiter__(self) -> Self:
        self._has_begun = False
        return self

    async def __anext__(self) -> Self:
        if self._has_begun:
            await self.pause()
        self._has_begun = True
        return self

    async def pause(self) -> None:
        """Wait before the next attempt."""
        # Imported here, because commands that only read import this module, and start faster without asyncio.
        import asyncio

        from plait.runtime.tasks import wait_at_most

        if self._wake is None:
            await asyncio.sleep(self.next_delay_s())
        else:
            await wait_at_most(self._wake, self.next_delay_s())

    def succeeded(self) -> None:
        """Make the next pause the shortest, and the next failure a warning."""
        self._attempts, self._reason = 0, None

    @property
    def level(self) -> int:
        """The log level for a failed attempt: a warning only once, until an attempt succeeds."""
        import logging  # Listings import this module, and start faster without it.

        return logging.DEBUG if self._attempts else logging.WARNING

    def is_new(self, reason: str) -> bool:
        """Return whether the previous attempt failed for another reason, so that each is logged once."""
        is_other, self._reason = reason != self._reason, reason
        return is_other

    def next_delay_s(self) -> float:
        """Count a failed attempt, and return the pause after it."""
        longest_s = self._longest_s
        self._attempts += 1
        return longest_s * self._uniform(0.5, 1.0)

    @property
    def _longest_s(self) -> float:
        return min(self._last_s, self._first_s * 2.0 ** min(self._attempts, 16))


class Reconnect(Retry):
    """Connections to one peer. The default pauses suit a switch, which forwards nothing without flows.

    Only a connection that lasted shortens the pauses, so a peer that accepts and hangs up is not hammered.
    For `eager_s` after a connection is lost, attempts follow each other closely: with pauses that double, a
    switch that takes a second to restart could be without flows for another.
    """

    def __init__(
        self,
        *,
        first_s: float = 0.01,
        last_s: float = 2.0,
        eager_s: float = 0.0,
        clock: Callable[[], float] = monotonic,
    ) -> None:
        super().__init__(lambda low, high: high, first_s=first_s, last_s=last_s)
        self._eager_s = eager_s
        self._clock = clock
        self._connected_at: float | None = None
        self._lost_at: float | None = None

    def connected(self) -> None:
        """Note that the connection is established."""
        self._connected_at = self._clock()
        self._reason = self._lost_at = None

    def next_delay_s(self) -> float:
        now = self._clock()
        if self._connected_at is not None and now - self._connected_at >= self._longest_s:
            self._attempts = 0
        self._connected_at = None
        delay_s = super().next_delay_s()
        if self._lost_at is None:
            self._lost_at = now  # The first pause stays long if the peer hangs up again and again.
        elif now - self._lost_at < self._eager_s:
            return min(delay_s, EAGER_RETRY_S)
        return delay_s
