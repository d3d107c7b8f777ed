"""The tracker's size and timeout, and what counts against a limit."""

from collections import Counter
from pathlib import Path

import pytest

from plait.features.port_limits.agent import pause_s
from plait.features.port_limits.fairness import Census, TenantPort
from plait.features.port_limits.tracker import KernelTracker, entries_for


def adjusted(folder: Path, total: int, *values: int) -> list[int]:
    files = [folder / f"nf_conntrack_{name}" for name in ("max", "buckets", "tcp_timeout_time_wait")]
    for file, value in zip(files, values, strict=True):
        file.write_text(f"{value}\n")
    assert KernelTracker(folder).adjust(total, values[0]) == int(files[0].read_text())
    return [int(file.read_text()) for file in files]


@pytest.mark.parametrize(("megabytes", "entries"), [(960, 1 << 18), (1950, 1 << 19), (64_000, 1 << 20)])
def test_the_size_follows_the_memory(megabytes: int, entries: int) -> None:
    assert entries_for(megabytes << 20) == entries


def test_only_the_default_size_is_raised(tmp_path: Path) -> None:
    size, buckets, _ = adjusted(tmp_path, 0, 8192, 8192, 120)
    assert size == 2 * buckets >= 1 << 18
    for own in ([20_000, 8192, 120], [0, 8192, 120], [1 << 22, 1 << 22, 120]):
        assert adjusted(tmp_path, 10, *own) == own


@pytest.mark.parametrize(
    ("total", "before", "after"),
    [(249, 120, 120), (250, 120, 11), (50, 11, 11), (49, 11, 120), (900, 30, 30), (0, 10, 10)],
)
def test_closed_connections_expire_early_in_a_busy_tracker(
    tmp_path: Path, total: int, before: int, after: int
) -> None:
    assert adjusted(tmp_path, total, 1000, 8192, before)[2] == after


@pytest.mark.parametrize("size", [0, 1 << 20])
def test_closed_connections_expire_early_before_they_hold_all_ports_for_snat(
    tmp_path: Path, size: int
) -> None:
    assert [adjusted(tmp_path, total, size, 8192, 120)[2] for total in (8000, 9000)] == [120, 11]


def test_closed_connections_count_only_against_a_project() -> None:
    busy, calm = TenantPort("busy", "blue"), TenantPort("calm", "green")
    census = Census({busy: (1, 2), calm: (3,)}, Counter({1: 450, 2: 450, 3: 5}), Counter({1: 400}), 905, 1000)
    assert census.crowded(0.75, 1, before=set()) == set()
    assert census.crowded(0.75, 0.85, before=set()) == {busy}
    assert census._replace(closed=Counter()).crowded(0.75, 1, before=set()) == {busy}


def test_an_emptier_tracker_is_read_less_often() -> None:
    assert [pause_s(spare) for spare in (-5, 5000, 100_000, 3_000_000)] == [1, 1, 5, 10]
