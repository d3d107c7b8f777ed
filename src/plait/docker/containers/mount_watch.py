"""Watches whether this host's services change their bind mounts, by the rules of `model/watched_files.py`."""

import asyncio
import time
from collections.abc import Callable, Iterable
from typing import NamedTuple

from plait.model.applications import WatchedFiles
from plait.model.watched_files import Disk
from plait.net import folders
from plait.tasks import wait_at_most

PERIOD_S = 5.0
_PAUSE_PER_WORK = 200
"""A large folder is read less often, so that watching takes at most 0.5 % of a processor."""


class BindMount(NamedTuple):
    """A `path` of this host in the service with this `key`. The other fields are those of `Disk.look`."""

    key: str
    path: str
    known: WatchedFiles
    created_at: float
    needs_digest: bool


class MountWatch:
    """Reads the `mounts` in a thread, and passes on each one that differs from its record."""

    def __init__(
        self, mounts: Callable[[], Iterable[BindMount]], note: Callable[[str, WatchedFiles], None]
    ) -> None:
        self._mounts, self._note = mounts, note
        self.disk = Disk(folders.contents_at, folders.is_older, folders.inode)
        self._is_due = asyncio.Event()
        self._next_look_at: dict[str, float] = {}
        """By path, on the loop's clock."""

    def wake(self) -> None:
        """Look now, because a container has started or stopped."""
        self._is_due.set()

    async def run(self) -> None:
        """Until cancelled. A host without such mounts only waits."""
        while True:
            self._is_due.clear()
            mounts, now = list(self._mounts()), asyncio.get_running_loop().time()
            self._next_look_at = {mount.path: self._next_look_at.get(mount.path, 0) for mount in mounts}
            for mount in [mount for mount in mounts if self._next_look_at[mount.path] <= now]:
                seen, took_s = await asyncio.to_thread(self._look, mount)
                if took_s * _PAUSE_PER_WORK > PERIOD_S:
                    self._next_look_at[mount.path] = now + took_s * _PAUSE_PER_WORK
                self._note(mount.key, seen)
            await (wait_at_most(self._is_due, PERIOD_S) if mounts else self._is_due.wait())

    def _look(self, mount: BindMount) -> tuple[WatchedFiles, float]:
        began_at = time.thread_time()
        seen = self.disk.look(
            mount.known, mount.path, created_at=mount.created_at, needs_digest=mount.needs_digest
        )
        return seen, time.thread_time() - began_at
