"""GoBGP's neighbours: whether each has sent all its routes, and the routes of a disconnected one. No clock.

GoBGP 3 does not pass on a neighbour's End-of-RIB marker (RFC 4724, 2). So a neighbour that was connected
before the agent counts as complete, and one that reconnects counts as complete a moment later.

When a neighbour's session has ended, or GoBGP has restarted:
Rule 1: a route to a host of this cluster stays while that host is alive and does not list it as gone, by its
record in the store. The routes of a dead host are set aside, and used again when it returns.
Rule 2: a route that the neighbour does not repeat after it reconnects is removed.
Rule 3: a route to any other device is removed with its neighbour: no other source knows whether that device
is alive.
"""

from collections import Counter
from math import inf

from plait.reach.evpn.routes import Key, Route
from plait.reach.evpn.table import Spot, Table
from plait.reach.evpn.vteps import Vteps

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


class StaleRoutes:
    """Writes `table`; methods return the spots that changed there.

    `malformed`: the number of malformed routes of each neighbour so far.
    """

    def __init__(self, table: Table, vteps: Vteps) -> None:
        self.malformed: Counter[str] = Counter()
        self._table = table
        self._vteps = vteps
        self._sources: dict[Key, str] = {}
        self._stale: set[Key] = set()
        """Stale routes in the table."""
        self._aside: dict[Key, Route] = {}
        """Stale routes that are not in the table, because their hosts are dead."""

    def received(self, route: Route, neighbour: str) -> set[Spot]:
        """Store a route from `neighbour`."""
        self._sources[route.key] = neighbour
        self._stale.discard(route.key)
        self._aside.pop(route.key, None)
        return self._table.put(route)

    def withdrawn(self, key: Key) -> set[Spot]:
        """Remove a route that its neighbour has withdrawn."""
        self._sources.pop(key, None)
        self._stale.discard(key)
        self._aside.pop(key, None)
        return self._table.remove(key)

    def lost(self, key: Key) -> set[Spot]:
        """Note that the neighbour that sent this route is gone."""
        route = self._table.get(key)
        if route is None or not self._vteps.is_ours(route.vtep):
            return self.withdrawn(key)
        self._stale.add(key)
        return set() if self._vteps.is_valid(route) else self._set_aside(key)

    def mark_all_stale(self) -> None:
        """Mark all routes as stale: the daemon has restarted, and may know fewer."""
        self._stale = {route.key for route in self._table}

    def recheck(self) -> set[Spot]:
        """Set aside the routes of hosts that have died, and use those of returned hosts again."""
        spots: set[Spot] = set()
        for key in [*self._stale]:
            route = self._table.get(key)
            if route and self._vteps.is_ours(route.vtep) and not self._vteps.is_valid(route):
                spots |= self._set_aside(key)
        for key, route in [*self._aside.items()]:
            if self._vteps.is_valid(route):
                del self._aside[key]
                self._stale.add(key)
                spots |= self._table.put(route)
        return spots

    def settle(self, neighbours: Neighbours, now: float) -> set[Spot]:
        """Remove routes that their neighbours have not repeated, or not in time."""
        stale = [route for key in self._stale if (route := self._table.get(key))]
        is_complete = neighbours.is_complete(now)
        spots: set[Spot] = set()
        for route in (*stale, *self._aside.values()):
            neighbour = self._sources[route.key]
            is_awaited = neighbours.is_lost(neighbour) and self._vteps.is_ours(route.vtep)
            if neighbours.has_sent_all(neighbour, now) or (is_complete and not is_awaited):
                spots |= self.withdrawn(route.key)
        return spots

    def refused(self) -> Counter[str]:
        """Count each neighbour's unusable routes: malformed ones, and those that the table refuses."""
        return self.malformed + Counter(
            self._sources[key] for key in self._table.refused if key in self._sources
        )

    def _set_aside(self, key: Key) -> set[Spot]:
        route = self._table.get(key)
        if route is not None:
            self._aside[key] = route
        self._stale.discard(key)
        return self._table.remove(key)
