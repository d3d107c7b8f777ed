"""GoBGP's neighbours, and whether each has sent all its routes. No clock: `now` is monotonic seconds.

GoBGP 3 does not pass on a neighbour's End-of-RIB marker (RFC 4724, 2). So a neighbour that was connected
before the agent counts as complete, and one that reconnects counts as complete a moment later.
"""

from math import inf

RESTART_S = 30.0
"""How long to wait for neighbours. GoBGP 3.10 connects to them after 5 to 9 s, newer versions sooner."""
SETTLE_S = 1.0
"""How long a reconnected neighbour may take to send all its routes; 2,000 routes took 1.0 s."""

LOCAL = ""
"""The neighbour of routes that agents of this host added through GoBGP's API."""

_ESTABLISHED = 6
"""PeerState.SessionState"""


def is_established(session: int) -> bool:
    """Whether a neighbour's session is established."""
    return session == _ESTABLISHED


class Neighbours:
    """The neighbours of one connection to the daemon, and whether each has sent all its routes."""

    def __init__(self) -> None:
        self._has_changed = False
        self._complete_at: dict[str, float] = {}
        self._begun_at: float | None = None
        self._waits_until = inf

    def update(self, address: str, *, is_enabled: bool, session: int, now: float) -> None:
        """Record the state of a neighbour's session."""
        self._has_changed = True
        if not is_enabled:
            self._complete_at.pop(address, None)
        elif not is_established(session):
            self._complete_at[address] = inf
        elif self._complete_at.get(address, inf) == inf:
            self._complete_at[address] = now if self._begun_at is None else now + SETTLE_S

    def begin(self, *, is_new: bool, now: float) -> None:
        """Note that the daemon's table is known; `is_new`: the daemon seems to have started just now."""
        self._has_changed = True
        self._begun_at = now + SETTLE_S if is_new else now
        self._waits_until = now + RESTART_S

    def lose(self, address: str, now: float) -> None:
        """Note that a neighbour's session ended; it sends its routes again when it reconnects."""
        self._has_changed = True
        self._complete_at[address] = inf
        self._waits_until = now + RESTART_S

    def take_changed(self) -> bool:
        """Return whether a neighbour's state has changed since the last call."""
        has_changed, self._has_changed = self._has_changed, False
        return has_changed

    def is_lost(self, address: str) -> bool:
        return self._complete_at.get(address) == inf

    @property
    def receiving_since(self) -> float:
        """The time since which a neighbour receives the daemon's routes; `inf`: none does.

        All neighbours receive them `RESTART_S` later.
        """
        begun_at = inf if self._begun_at is None else self._begun_at
        return min(self._complete_at.values(), default=begun_at)

    def has_sent_all(self, address: str, now: float) -> bool:
        """Whether the daemon has all routes of this neighbour; of `LOCAL`, as soon as it has started."""
        complete_at = self._begun_at if address == LOCAL else self._complete_at.get(address)
        return complete_at is not None and complete_at <= now

    def is_complete(self, now: float) -> bool:
        """Whether all neighbours have sent all routes, or the time to wait for them is over."""
        if self._begun_at is None:
            return False
        return self._waits_until <= now or all(at <= now for at in self._complete_at.values())

    def next_deadline(self, now: float) -> float | None:
        """Return when the result of one of these methods will change."""
        sent_by = self.receiving_since + RESTART_S
        times = (self._begun_at or now, self._waits_until, sent_by, *self._complete_at.values())
        return min((at for at in times if now < at < inf), default=None)
