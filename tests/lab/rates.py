"""Whether traffic is as fast as it may be."""

import pytest
from tests.support.traffic.load import Load

from plait.apps.qos import BURST_S

OFFERED_KBIT_S = 80_000
"""The rate of UDP senders that are limited to less."""
TOLERANCE = 0.1
TRIES = 4


def assert_bounded(load: Load, kbit_s: int, *, seconds: float = 1.5, pauses: bool = False) -> None:
    """Check that the load arrives at its limit. TCP `pauses` after a loss, and has a burst again then.

    The first burst lasts longer the slower the machine is, so it can reach into any try. All tries together
    may therefore exceed the limit by one burst, and one of them has to be at the limit.
    """
    most = kbit_s * (1 + TOLERANCE + (BURST_S / seconds if pauses else 0))
    load.over(0.7)
    tries: list[float] = []
    for _ in range(TRIES):
        tries.append(load.over(seconds).received)
        excess_kbit = sum(rate - kbit_s * (1 + TOLERANCE) for rate in tries) * seconds
        assert excess_kbit <= kbit_s * BURST_S, f"{kbit_s} kbit/s are exceeded: {tries}"
        if kbit_s * (1 - TOLERANCE) <= tries[-1] <= most:
            return
    pytest.fail(f"no try is at {kbit_s} kbit/s: {tries}")
