"""Routes of a disconnected neighbour: its session has ended, or GoBGP has restarted. Pure.

Rule 1: a route to a host of this cluster stays while that host is alive and does not list it as gone, by its
record in the store. The routes of a dead host are set aside, and used again when it returns.
Rule 2: a route that the neighbour does not repeat after it reconnects is removed.
Rule 3: a route to any other device is removed with its neighbour: no other source knows whether that device
is alive.
"""

from collections import Counter

from plait.reach.evpn.neighbours import Neighbours
from plait.reach.evpn.routes import Key, Route
from plait.reach.evpn.table import Spot, Table
from plait.reach.evpn.vteps import Vteps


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
