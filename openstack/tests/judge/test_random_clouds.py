"""Random clouds. SEEDS=20-39 selects a range, and SEEDS=27 one cloud.

A fault of a change shows only after the cloud before it: replay it with SEEDS=26-27.
"""

import os
from collections import Counter
from pathlib import Path

import pytest

from tests.judge.differences import DIFFERENCES
from tests.judge.judge import Judge, PeerFailed
from tests.judge.random_cloud import random_cloud

_FIRST, _, _LAST = os.environ.get("SEEDS", "0-199").partition("-")


@pytest.mark.parametrize("seed", range(int(_FIRST), int(_LAST or _FIRST) + 1))
def test_the_same_packets_pass_as_with_ovn(judge: Judge, seed: int) -> None:
    verdict = judge.compare(random_cloud(seed))
    passed = sum(each.is_answered for each in verdict.ovn.values())
    documented = dict(Counter(verdict.explained.values()))
    print(f"seed {seed}: {len(verdict.ovn)} probes, {passed} pass with OVN; differences: {documented}")
    if not passed:
        raise PeerFailed("no probe passes")
    assert not verdict.unexplained, f"seed {seed}:\n{verdict}\n{judge.plait.report()}"


def test_the_documentation_names_each_difference() -> None:
    page = (Path(__file__).parents[2] / "README.md").read_text()
    assert [each for each in DIFFERENCES if f"\n| {each} |" not in page] == []
