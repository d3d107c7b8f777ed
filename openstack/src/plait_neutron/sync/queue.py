"""Objects to settle: due, under way, or to be tried again. No clock, no threads."""

from collections.abc import Collection, Iterable

from plait_neutron.sync.kind import Ref

FIRST_RETRY_S = 0.05
LAST_RETRY_S = 300.0
"""By then an audit has run as well."""

PATIENCE = 6
"""Failures after which an object is reported. Most wait for another object, which comes within a second."""


class Queue:
    """Each object is taken by one caller at a time; if it changes meanwhile, it is due again afterwards.

    Time enters as `now`, in seconds of any clock.
    """

    def __init__(self) -> None:
        self._due: dict[Ref, float] = {}
        self._under_way: set[Ref] = set()
        self._failures: dict[Ref, int] = {}

    def add(self, refs: Iterable[Ref], now: float) -> None:
        """Queue objects that may have changed."""
        self._due.update(dict.fromkeys(refs, now))

    def take(self, now: float) -> list[Ref]:
        """Return what is due. Follow with `finish` or `postpone`."""
        taken = [ref for ref, due in self._due.items() if due <= now and ref not in self._under_way]
        for ref in taken:
            del self._due[ref]
        self._under_way.update(taken)
        return taken

    def finish(self, taken: Iterable[Ref], failed: Collection[Ref], now: float) -> list[Ref]:
        """Try those that failed again, later each time. Return those to report now."""
        reported = []
        for ref in taken:
            self._under_way.discard(ref)
            if ref not in failed:
                self._failures.pop(ref, None)
                continue
            failures = self._failures[ref] = self._failures.get(ref, 0) + 1
            self._due.setdefault(ref, now + min(FIRST_RETRY_S * 2.0 ** min(failures - 1, 16), LAST_RETRY_S))
            if failures == PATIENCE:
                reported.append(ref)
        return reported

    def is_lasting(self, ref: Ref) -> bool:
        """Whether an object has failed too often to be waiting for another one."""
        return self._failures.get(ref, 0) >= PATIENCE

    def postpone(self, taken: Iterable[Ref], until: float) -> None:
        """Queue again objects that could not be tried."""
        for ref in taken:
            self._under_way.discard(ref)
            self._due[ref] = until

    def interrupt(self, now: float) -> None:
        """Queue again all objects that are under way, because their callers were cancelled."""
        self.postpone(list(self._under_way), now)

    def next_due(self) -> float | None:
        """Return when `take` has something, unless something is added before."""
        return min((due for ref, due in self._due.items() if ref not in self._under_way), default=None)
