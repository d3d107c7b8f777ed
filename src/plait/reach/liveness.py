"""The live hosts, by their leased records. No clock: time enters as `now` (monotonic seconds).

Rule 1: when a record expires or is removed, its host is dead at once.
Rule 2: while the store is unavailable, no host is declared dead.
Rule 3: after an outage records expire because leases could not be renewed, not because hosts died. So for
`grace_s` after the outage, a host may write its expired record again, and is declared dead only if it has not
done so by then.
Rule 4: a host that probes show as unreachable (`cluster/reachability.py`) is dead `HEARING_S` later, unless
it has denied that.
Rule 5: a report on another matter restarts this wait (the "hearing"), because denials may wait behind it in a
busy store.
Rule 6: a hearing passes in steps that never catch up, because an agent reads no denials while it stalls.
"""

from plait.model.entities import LiveHost

HEARING_S = 0.5
"""The time for a running agent to read that its host is reported unreachable, and to write its denial."""
_STEPS = 4
_STEP_S = HEARING_S / _STEPS


class Liveness:
    """The live hosts. Methods return what changed: (name, record), or (name, None) for a death."""

    def __init__(self, grace_s: float) -> None:
        self._grace_s = grace_s
        self._alive: dict[str, LiveHost] = {}
        self._missing: set[str] = set()
        self._in_hearing: set[str] = set()
        self._steps_left, self._step_until = 0, 0.0
        self._is_away = False
        self._lenient_until: float | None = None

    @property
    def alive(self) -> frozenset[str]:
        """The names of the live hosts, including those that are missing but not declared dead."""
        return frozenset(self._alive)

    def outage_began(self) -> None:
        """Note that the store is unavailable: declare no host dead from now on."""
        self._is_away = True

    def outage_ended(self, now: float) -> None:
        """Note that the store is available again: the grace period begins."""
        self._is_away = False
        self._lenient_until = now + self._grace_s
        self._begin_hearing(now)

    def assume_alive(self, record: LiveHost, now: float) -> list[tuple[str, LiveHost | None]]:
        """Count a host as alive that was alive before this agent restarted.

        The store may have been unavailable meanwhile, so the host has the grace period to renew its lease.
        """
        self._lenient_until = now + self._grace_s
        return self.seen(record)

    def seen(self, record: LiveHost) -> list[tuple[str, LiveHost | None]]:
        """Store a host's record."""
        self._missing.discard(record.name)
        self._in_hearing.discard(record.name)
        if self._alive.get(record.name) == record:
            return []
        self._alive[record.name] = record
        return [(record.name, record)]

    def gone(self, host: str, now: float) -> list[tuple[str, LiveHost | None]]:
        """Note that the host's record is gone."""
        if host not in self._alive:
            return []
        if self._lenient_until is not None and now < self._lenient_until:
            self._missing.add(host)
            return []
        return self._bury([host])

    def lost(self, host: str, now: float) -> None:
        """Note that probes show the host as unreachable, until it is `seen` again."""
        if host in self._alive and host not in self._in_hearing:
            self._in_hearing.add(host)
            self._begin_hearing(now)

    def testified(self, before: LiveHost, after: LiveHost, now: float) -> None:
        """Note a change of a host's record. One more report against a host in its hearing changes nothing."""
        if before.denies != after.denies or not {*before.misses} ^ {*after.misses} <= self._in_hearing:
            self._begin_hearing(now)

    def tick(self, now: float) -> list[tuple[str, LiveHost | None]]:
        """Declare hosts dead whose grace period or hearing is over."""
        dead: set[str] = set()
        if (until := self._grace_ends()) is not None and until <= now:
            dead |= self._missing
        if (until := self._step_ends()) is not None and until <= now:
            self._steps_left, self._step_until = self._steps_left - 1, now + _STEP_S
            if not self._steps_left:
                dead |= self._in_hearing
        return self._bury(sorted(dead))

    def next_deadline(self) -> float | None:
        """When `tick` has something to do; None while nothing is waited for."""
        return min(
            (each for each in (self._grace_ends(), self._step_ends()) if each is not None), default=None
        )

    def _grace_ends(self) -> float | None:
        return self._lenient_until if self._missing and not self._is_away else None

    def _step_ends(self) -> float | None:
        return self._step_until if self._in_hearing and not self._is_away else None

    def _begin_hearing(self, now: float) -> None:
        self._steps_left, self._step_until = _STEPS, now + _STEP_S

    def _bury(self, hosts: list[str]) -> list[tuple[str, LiveHost | None]]:
        for host in hosts:
            del self._alive[host]
            self._missing.discard(host)
            self._in_hearing.discard(host)
        return [(host, None) for host in hosts]
