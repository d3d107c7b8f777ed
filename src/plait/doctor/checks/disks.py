"""The disks of the agent, of a manager's etcd, and of Docker."""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from plait.agent.preflight import unwritable
from plait.cluster import docker, membership
from plait.cluster.services import MachineError
from plait.doctor import faults
from plait.doctor.facts import Facts, Finding, Results
from plait.model.health.faults import Fault

_LEAST_FREE_SHARE = 0.1
_LEAST_FREE_BYTES = 16 << 20
_AMPLE_BYTES, _AMPLE_INODES = 10 << 30, 100_000
"""A tenth of a large disk may last for years."""


async def disk(facts: Facts) -> Results:
    """The agent can write its state cache and its socket, and no disk with data is nearly full."""
    state_dir = Path(facts.config.state_dir)
    for folder in (state_dir, Path(facts.config.socket).parent):
        if problem := unwritable(folder):
            yield Finding(faults.UNWRITABLE.quoting(problem))
    devices = set()
    for folder in (state_dir, *facts.until_change(_other_folders)):
        try:
            device, usage = folder.stat().st_dev, os.statvfs(folder)
        except (FileNotFoundError, NotADirectoryError, PermissionError):
            continue  # The host lacks that program, or the doctor runs without root.
        if device not in devices:
            devices.add(device)
            for fault in shortages(folder, usage):
                yield Finding(fault)


def _other_folders() -> list[Path]:
    folders = [membership.OWN_DATA]
    with suppress(MachineError):  # Docker does not start with an unreadable daemon.json.
        root = docker.Configuration().data_root()
        folders += (root, root / "volumes")
    return folders


def shortages(folder: Path, usage: os.statvfs_result) -> Iterator[Fault]:
    """Yield the faults of a file system. As in df(1), the blocks that are reserved for root do not count."""
    free = usage.f_bavail * usage.f_frsize
    size = free + (usage.f_blocks - usage.f_bfree) * usage.f_frsize
    needed = max(_LEAST_FREE_BYTES, min(size * _LEAST_FREE_SHARE, _AMPLE_BYTES))
    if size and free < needed:
        # Two digits are enough, and the host's record is not written again for each MiB.
        about_mib = int(float(f"{free >> 20:.2g}"))
        yield faults.DISK_LOW(folder=folder, percent=100 - 100 * free // size, free=about_mib)
    if usage.f_favail < min(usage.f_files * _LEAST_FREE_SHARE, _AMPLE_INODES):
        yield faults.INODES_LOW(folder=folder, free=usage.f_favail)
