"""Whether traffic is as fast as it may be."""

import pytest
from tests.support.traffic.load import Load

from plait.apps.qos import BURST_S

OFFERED_KBIT_S = 80_000
"""The rate of UDP senders that are limited to less: so high that a burst is over in half a second."""
TOLERANCE = 0.1
TRIES = 4


def assert_bounded(load: Load, kbit_s: int, *, seconds: float = 1.5, pauses: bool = False) -> None:
    """Check that the load arrives at its limit. TCP `pauses` after a loss, and has a burst again then."""
    most = kbit_s * (1 + TOLERANCE + (BURST_S / seconds if pauses else 0))
    load.over(0.7)  # A sender that was slower may be faster for a moment: the burst.
    tries = []
    for _ in range(TRIES):
        tries.append(load.over(seconds))
        assert tries[-1].received <= most
        if tries[-1].received >= kbit_s * (1 - TOLERANCE):
            return
    pytest.fail(f"{kbit_s} kbit/s are not reached: {tries}")
