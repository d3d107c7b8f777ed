"""Detect a burst of events, so that it enters the view in few changes. Pure.

Each change costs a bundle, a write to disk and a call of every watcher. etcd sends a message for each
network that a commit touches, so a burst may arrive one endpoint at a time.

A burst begins when other hosts' announcements are 40 ahead of 200 a second. Fewer announcements, and the
host's own ports, enter at once. Limit: an agent with too little CPU to read 200 announcements a second
notices no burst.
"""

import math

CALM_PER_S = 200
FREE_EVENTS = 40
"""Events are a burst once they are this many ahead of that rate. It ends 0.2 s after its last event."""
DELAY_S = 0.05
"""How long the events of a burst are collected at most."""


class Bursts:
    """A leaky bucket of events; `now` is monotonic seconds."""

    def __init__(self) -> None:
        self._empty_at = -math.inf

    def note_event(self, now: float) -> None:
        self._empty_at = min(max(self._empty_at, now) + 1 / CALM_PER_S, now + 2 * FREE_EVENTS / CALM_PER_S)

    def is_on(self, now: float) -> bool:
        return self._empty_at - now > FREE_EVENTS / CALM_PER_S
