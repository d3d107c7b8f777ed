"""The limits at which a disk is a problem."""

import os
from pathlib import Path

import pytest

from plait.cli.daemons.agent import load
from plait.doctor.checks.disks import shortages
from plait.doctor.examination import findings_of
from plait.doctor.facts import Facts


@pytest.mark.parametrize(
    ("size_mib", "free_mib", "inodes", "texts"),
    [
        (5750, 115, (1000, 900), ["is 98 % full, with 120 MiB left"]),
        (40_000, 3900, (1000, 900), ["is 91 % full, with 3900 MiB left"]),
        (40_000, 4100, (0, 0), []),
        (2_000_000, 100_000, (1000, 900), []),
        (40_000, 20_000, (1000, 5), ["has only 5 inodes left"]),
    ],
)
def test_a_disk_warns_in_time(
    size_mib: int, free_mib: int, inodes: tuple[int, int], texts: list[str]
) -> None:
    usage = os.statvfs_result((4096, 1 << 20, size_mib, free_mib, free_mib, *inodes, inodes[1], 0, 255))
    assert [fault.problem.removeprefix("the disk of / ") for fault in shortages(Path("/"), usage)] == texts


async def test_the_check_names_a_full_disk_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    full = os.statvfs_result((4096, 1 << 20, 5750, 115, 115, 0, 0, 0, 0, 255))
    monkeypatch.setattr(os, "statvfs", lambda folder: full)
    monkeypatch.setattr("plait.doctor.checks.disks._other_folders", lambda: [tmp_path / "none", tmp_path])
    config = load({"state_dir": str(tmp_path), "socket": str(tmp_path / "s")}, environment={})
    facts = Facts(config=config, address="", database=OSError(), vswitchd="", living={})
    assert [finding.fault.kind.code for _, finding in await findings_of(["disk"], facts)] == ["disk-low"]
