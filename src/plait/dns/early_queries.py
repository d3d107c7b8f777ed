"""Queries of a container that has just started, held until its DNS servers are known (`OtherNames.HOLD`).

Docker names a container's servers only after its start. The host's servers would not know the names of the
container's own server, and the program would take their "no such name" as final.
"""

import math
from collections.abc import Callable

from plait.dns.asking import Waiting

PATIENCE_S = 1.0
"""Then the query is forwarded. Docker waits 4 s for an answer."""
MAX_HELD = 256
MAX_HELD_OF_CLIENT = 32


class EarlyQueries:
    """Holds the queries of new containers. `is_held`: whether a client's DNS servers are still unknown."""

    def __init__(self, is_held: Callable[[int], bool]) -> None:
        self._is_held = is_held
        self._held: dict[int, list[tuple[float, Waiting]]] = {}

    def hold(self, query: Waiting, now: float) -> bool:
        """Return whether there is room for a query."""
        is_full = sum(map(len, self._held.values())) >= MAX_HELD
        if is_full or len(self._held.get(query.client, ())) >= MAX_HELD_OF_CLIENT:
            return False
        self._held.setdefault(query.client, []).append((now + PATIENCE_S, query))
        return True

    def release(self, now: float) -> list[Waiting]:
        """Remove and return the queries of clients that are known now, or have waited for too long."""
        due = [client for client in self._held if self._deadline(client) <= now]
        return [query for client in due for _, query in self._held.pop(client)]

    def next_deadline(self) -> float:
        return min(map(self._deadline, self._held), default=math.inf)

    def _deadline(self, client: int) -> float:
        return self._held[client][0][0] if self._is_held(client) else 0.0
