"""Endpoints that leave this host while no BGP neighbour is connected. No clock: `now` is monotonic seconds.

The host's record in the store lists them instead, because other hosts keep the routes of a disconnected
neighbour (`neighbours.py`).
"""

from collections.abc import Callable, Iterable

MOST = 100
"""The record lists at most this many, the latest, because all hosts read it."""


class Departures:
    """`on_change` gets the new value of `LiveHost.gone` for the record."""

    def __init__(self, on_change: Callable[[tuple[str, ...]], None]) -> None:
        self._on_change = on_change
        self._left_at: dict[str, float] = {}

    def left(self, places: Iterable[str], now: float) -> None:
        """Add endpoints that left this host."""
        self._replace({**self._left_at, **dict.fromkeys(places, now)})

    def returned(self, places: Iterable[str]) -> None:
        """Remove endpoints that are on this host again."""
        back = set(places)
        self._replace({place: at for place, at in self._left_at.items() if place not in back})

    def expire(self, until: float) -> None:
        """Remove endpoints that left at `until` or before: all neighbours have their withdrawals."""
        self._replace({place: at for place, at in self._left_at.items() if at > until})

    def _replace(self, left_at: dict[str, float]) -> None:
        before, self._left_at = self._left_at, left_at
        if before.keys() != left_at.keys():
            self._on_change(tuple([*left_at][-MOST:]))
