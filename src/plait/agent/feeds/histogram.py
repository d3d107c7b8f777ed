"""The durations of the store's requests."""

import math
from bisect import bisect_left


class Histogram:
    """Counts durations by the upper bounds of their buckets, in seconds."""

    BOUNDS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, math.inf)

    def __init__(self) -> None:
        self.counts = [0] * len(self.BOUNDS_S)
        self.sum_s = 0.0

    def observe(self, took_s: float) -> None:
        self.counts[bisect_left(self.BOUNDS_S, took_s)] += 1
        self.sum_s += took_s
