"""Renewals of leases beside the list, where every client would receive them. No sockets, no clock.

A pulse is a value that the holder of a lease overwrites, and that wakes no client.

Rule 1: the holder announces pulses in the list, and only where there are more than `FEW_LEASES` leases.
Rule 2: such leases form a ring for each time to live, in the order of their ids. A client watches the lease
after its own, and further ones after each that is late, because its holder may have stopped watching.
Rule 3: a client ends a lease after it has read the same pulse for the lease's time, by its own clock.
Rule 4: a pulse counts only if it is stored within the lease's time, so before any client can apply rule 3.
A later renewal goes into the list, whose order decides between it and the end.

As entries of the list, the renewals of 200 hosts would make 12,000 deliveries a second; as pulses they make
100 reads.
"""

from bisect import bisect
from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from plait.store.api import LeaseId
from plait.store.ordered.entries import Lease

FEW_LEASES = 16
LIST_EVERY_S = 300.0
"""A lease with pulses is renewed in the list this often, for readers that know no pulses."""

_AFTER_A_LATE_ONE = 8


class _Renewed(NamedTuple):
    """When the last renewal of a lease began, and the last one in the list."""

    at: float
    listed_at: float


class _Seen(NamedTuple):
    """The position of a lease's last renewal in the list and its pulse, unchanged from `since` to `until`."""

    mark: tuple[int, int]
    since: float
    until: float
    has_changed: bool


class PulseRing:
    """One client's part: the leases that it renews, and those that it watches. Times are monotonic seconds.

    `leases` is the replica's mapping. A client without a lease in a ring watches the one after `place`.
    """

    def __init__(self, leases: Mapping[LeaseId, Lease], place: int) -> None:
        self._leases = leases
        self._place = place
        self._own: dict[LeaseId, _Renewed] = {}
        self._seen: dict[LeaseId, _Seen] = {}

    def is_pulse_enough(self, lease: LeaseId, now: float) -> bool:
        """Whether a pulse that is stored by `now` renews the lease."""
        held, last = self._leases.get(lease), self._own.get(lease)
        if held is None or last is None or not held.has_pulses:
            return False
        return now < min(last.at + held.life_s, last.listed_at + LIST_EVERY_S)

    def note_listed(self, lease: LeaseId, began: float) -> None:
        """Record a renewal in the list."""
        self._own[lease] = _Renewed(began, began)

    def note_pulsed(self, lease: LeaseId, began: float) -> None:
        """Record a renewal by a pulse."""
        self._own[lease] = self._own[lease]._replace(at=began)

    def watched(self) -> set[LeaseId]:
        """Return the leases whose pulses are to be read, and forget all others."""
        rings: defaultdict[float, list[LeaseId]] = defaultdict(list)
        for lease, held in self._leases.items():
            if held.has_pulses:
                rings[held.life_s].append(lease)
        self._own = {lease: renewed for lease, renewed in self._own.items() if lease in self._leases}
        watched: set[LeaseId] = set()
        for ring in map(sorted, rings.values()):
            own: list[int] = [lease for lease in self._own if lease in ring]
            for place in own or [self._place]:
                watched.update(self._after(place, ring))
            watched.update(each for each in self._seen if each in ring and not self._seen[each].has_changed)
        self._seen = {lease: seen for lease, seen in self._seen.items() if lease in watched}
        return watched

    def is_overdue(self, lease: LeaseId, held: Lease, pulse: int, *, asked: float, answered: float) -> bool:
        """Record the pulse that a read has returned, and return whether the lease is to be ended."""
        mark, seen = (held.renewed, pulse), self._seen.get(lease)
        if seen is None or seen.mark != mark:
            self._seen[lease] = _Seen(mark, answered, answered, has_changed=seen is not None)
            return False
        self._seen[lease] = seen._replace(until=asked)
        return asked - seen.since >= held.life_s

    def deadlines(self) -> Iterator[float]:
        """Yield the times at which the watched leases are overdue."""
        for lease, seen in self._seen.items():
            if lease in self._leases:
                yield seen.since + self._leases[lease].life_s

    def _after(self, place: int, ring: list[LeaseId]) -> Iterator[LeaseId]:
        start, wanted = bisect(ring, place), 1
        for lease in (*ring[start:], *ring[:start]):
            yield lease
            seen = self._seen.get(lease)
            is_late = seen is not None and seen.until - seen.since > self._leases[lease].life_s / 2
            if not (wanted := _AFTER_A_LATE_ONE if is_late else wanted - 1):
                return
