"""Whether a process that does not answer hangs, or is only slow. No clock, no processes.

Rule 1: silence counts while the process sleeps or is stopped, because it could have answered.
Rule 2: the wait for a CPU or a disk does not count, so a busy host loses no process.
Rule 3: work counts in part. GoBGP needs half a minute for 10,000 routes, but an endless loop is a hang.
Rule 4: the time before a late sample does not count, because the watcher or the machine was paused.
"""

from typing import NamedTuple

SAMPLE_EVERY_S = 1.0
HANGS_AFTER_S = 20.0
"""Twice the hold time of BGP, so a GoBGP has lost its sessions by then."""
WORKS_AT_MOST_S = 80.0
_LATE_S = 3 * SAMPLE_EVERY_S


class Activity(NamedTuple):
    """A sample of a process. `is_busy`: a thread runs, or waits for a CPU or a disk."""

    is_busy: bool
    cpu_s: float


class Silence(NamedTuple):
    """An unanswered request: the last sample, its monotonic time, and the silence that counts."""

    activity: Activity
    sampled_at: float
    counted_s: float = 0.0

    @property
    def is_hang(self) -> bool:
        return self.counted_s >= HANGS_AFTER_S

    def after(self, activity: Activity, now: float) -> "Silence":
        """Return the silence after a further sample."""
        elapsed_s = now - self.sampled_at
        worked_s = min(elapsed_s, activity.cpu_s - self.activity.cpu_s)
        idle_s = 0.0 if activity.is_busy else elapsed_s - worked_s
        step_s = 0.0 if elapsed_s > _LATE_S else idle_s + worked_s * HANGS_AFTER_S / WORKS_AT_MOST_S
        return Silence(activity, now, self.counted_s + step_s)
