"""How often something may happen, for each of many: some times at once, then once in a while. No clock."""


class TokenBuckets:
    """Allows `at_once` events without a pause, then one in `pause_s`. A forgotten key starts anew."""

    def __init__(self, at_once: int, pause_s: float) -> None:
        self._at_once = at_once
        self._pause_s = pause_s
        self._free_at: dict[str, float] = {}

    def take(self, of: str, now: float) -> bool:
        """Whether it may happen at `now`; then it counts.

        Source: the virtual scheduling algorithm of ITU-T I.371, annex A.
        """
        free_at = max(self._free_at.get(of, now), now)
        if free_at - now > self._pause_s * (self._at_once - 1):
            return False
        self._free_at[of] = free_at + self._pause_s
        return True

    def forget(self, of: str) -> None:
        """Drop the key's state."""
        self._free_at.pop(of, None)
