"""Limits on the queries of each client, so that no client starves others."""

import msgspec

RATE_PER_S = 5000.0
BURST = 5000.0
"""A queue's worth. Queries beyond it are dropped, and the client repeats them."""
BUSY_PER_S = 100
"""The rates of slower clients are not reported."""
_SHORTEST_S = 0.5


class _Bucket(msgspec.Struct):
    tokens: float
    at: float
    queries: int = 1


class Limits:
    """A token bucket per client. Time is an argument."""

    def __init__(self, *, rate_per_s: float = RATE_PER_S, burst: float = BURST) -> None:
        self._rate_per_s = rate_per_s
        self._burst = burst
        self._buckets: dict[int, _Bucket] = {}
        self._counted_since = 0.0
        self.refused = 0

    def admits(self, client: int, now: float) -> bool:
        """Whether a client may send one more query now; it is counted."""
        bucket = self._buckets.get(client)
        if bucket is None:
            self._buckets[client] = _Bucket(self._burst - 1, now)
            return True
        tokens = bucket.tokens + (now - bucket.at) * self._rate_per_s
        bucket.at = now
        bucket.queries += 1
        if tokens < 1:
            bucket.tokens = tokens
            self.refused += 1
            return False
        bucket.tokens = min(tokens, self._burst) - 1
        return True

    def take_busy(self, now: float) -> tuple[tuple[int, int], ...]:
        """Return (client, queries a second) of busy clients since the last call, refused queries included.

        Nothing if that was a moment ago: a burst is no rate.
        """
        passed_s = now - self._counted_since
        if passed_s < _SHORTEST_S:
            return ()
        rates = {client: int(bucket.queries / passed_s) for client, bucket in self._buckets.items()}
        self._counted_since = now
        for bucket in self._buckets.values():
            bucket.queries = 0
        return tuple((client, rate) for client, rate in rates.items() if rate >= BUSY_PER_S)

    def keep(self, clients: set[int]) -> None:
        """Forget all others."""
        for gone in self._buckets.keys() - clients:
            del self._buckets[gone]
