"""The node's files by which a controller's pod reaches the store.

In a `plait cluster` the pod mounts single files, because a manager's folder has the CA's key. Such a mount
keeps the file that it found. So the controller ends when one is outdated, and its next container mounts the
new ones.
"""

import asyncio
import time
from collections.abc import Iterator
from pathlib import Path

import structlog

from plait.cluster.files import Files
from plait.cluster.pki.certificates import expires_at

log = structlog.get_logger("plait.kubernetes")

CHECK_EVERY_S = 2.0


def of_member(files: Files) -> tuple[Path, ...]:
    """Return the files that every member has, and that a client of the store needs."""
    return files.options, files.authorities, files.host.certificate, files.host.key


def outdated(files: Files, now: float) -> Iterator[Path]:
    """Yield the files that the node has replaced. A renewal keeps the former certificate, which expires."""
    yield from (each for each in of_member(files) if not each.stat().st_nlink)
    if expires_at(files.host.certificate.read_bytes()) <= now:
        yield files.host.certificate


async def until_outdated(files: Files) -> None:
    """Return when a file is outdated. Raises OSError."""
    while True:
        await asyncio.sleep(CHECK_EVERY_S)
        if file := next(outdated(files, time.time()), None):
            log.info("a mounted file is outdated, exiting so that the container restarts", file=str(file))
            return
