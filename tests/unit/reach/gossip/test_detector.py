"""When probes are sent, and how long a suspicion lasts."""

from random import Random

import pytest

from plait.reach.gossip.detector import Detector, suspicion_timeout_s
from plait.reach.gossip.options import Timing
from plait.reach.gossip.outbox import Outbox


@pytest.mark.parametrize(
    ("confirmations", "expected", "timeout_s"),
    [(0, 3, 3.0), (1, 3, 2.0), (3, 3, 1.0), (9, 3, 1.0), (0, 0, 1.0), (0, -1, 1.0), (0, 1, 3.0), (1, 1, 1.0)],
)
def test_a_suspicion_is_shorter_the_more_confirm_it(
    confirmations: int, expected: int, timeout_s: float
) -> None:
    assert suspicion_timeout_s(confirmations, expected, low_s=1, high_s=3) == pytest.approx(timeout_s)


def test_probes_stay_on_their_ticks_after_a_stall() -> None:
    detector = Detector("h1", [], lambda host: None, Outbox("h1"), Random(1), Timing(), probes_from=0.1)
    dues = []
    for now in (1.0, 1.101, 2.0):
        detector.tick(now)
        dues.append(detector.due)
    assert dues == pytest.approx([1.1, 1.35, 2.1])
