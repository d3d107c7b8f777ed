"""The rule that separates a process that hangs from a slow one."""

from collections.abc import Iterable
from itertools import repeat

import pytest

from plait.runtime.hangs import Activity, Silence

Sample = tuple[float, bool, float]
"""The seconds since the last sample, whether the process is busy, and the CPU seconds that it has used."""


def hangs_after_s(samples: Iterable[Sample]) -> float | None:
    now, cpu_s = 0.0, 100.0
    silence = Silence(Activity(is_busy=False, cpu_s=cpu_s), now)
    for elapsed_s, is_busy, used_s in samples:
        now, cpu_s = now + elapsed_s, cpu_s + used_s
        if (silence := silence.after(Activity(is_busy, cpu_s), now)).is_hang:
            return now
    return None


@pytest.mark.parametrize(
    ("sample", "expected_s"),
    [
        pytest.param((1, False, 0), 20, id="stopped, or in a deadlock"),
        pytest.param((2, False, 0), 20, id="and its watcher is slow"),
        pytest.param((1, True, 1), 80, id="in an endless loop"),
        pytest.param((1, True, 8), 80, id="in eight of them"),
        pytest.param((1, False, 1), 80, id="working between the samples"),
        pytest.param((1, True, 1 / 21), None, id="under a load of 20"),
        pytest.param((1, True, 0), None, id="waiting for a disk"),
        pytest.param((3600, False, 0), None, id="on a machine that is paused"),
    ],
)
def test_a_silent_process_hangs_unless_it_had_no_chance(sample: Sample, expected_s: float | None) -> None:
    assert hangs_after_s(repeat(sample, 900)) == expected_s


def test_a_pause_of_the_watcher_neither_counts_nor_forgives() -> None:
    asleep = [(1, False, 0)] * 10
    assert hangs_after_s([*asleep, (600, False, 0), *asleep, *asleep]) == 620
