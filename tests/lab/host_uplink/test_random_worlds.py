"""Random worlds behind the host uplink: `plait why` agrees with packets."""

from collections.abc import Iterator

import pytest
from tests.lab.random_worlds import SEEDS, Stage, judge, stage

from plait.intent import egress
from plait.lab.lab import Lab

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def staged(lab: Lab) -> Iterator[Stage]:
    uplink = lab.frontend.run(lambda intent: egress.enable_host_uplink(intent.store))
    with stage(lab, uplink, lab.provider.far) as made:
        yield made


@pytest.mark.parametrize("seed", SEEDS)
def test_why_agrees_with_packets_by_the_host_uplink(staged: Stage, seed: int) -> None:
    judge(staged, seed)
