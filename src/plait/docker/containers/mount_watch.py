"""Watches whether this host's services change their bind mounts, by the rules of `watched_files.py`."""

import asyncio
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from math import inf
from typing import NamedTuple

from msgspec.structs import replace

from plait.model.compose.applications import WatchedFiles
from plait.model.compose.watched_files import Disk
from plait.net.disk import folders
from plait.net.docker import dockerd
from plait.runtime.tasks import wait_at_most

PERIOD_S = 5.0
_QUIET_S, _MOST_CHANGES = 60.0, 5
"""A user edits a file a few times, and a service goes on writing."""
_PAUSE_PER_WORK = 200
"""A large folder is read less often, so that watching takes at most 0.5 % of a processor."""


class BindMount(NamedTuple):
    """A `path` of this host in the service with this `key`. The other fields are those of `Disk.look`."""

    key: str
    path: str
    known: WatchedFiles
    created_at: float
    needs_digest: bool


@dataclass(slots=True)
class _Look:
    """The last look at a mount. Times are on the loop's clock."""

    next_at: float = 0
    digest: str = ""
    changed_at: float = -inf
    changes: int = 0
    """Those since its last quiet time."""

    def settled(self, seen: WatchedFiles, now: float) -> WatchedFiles:
        """Return it without a digest while a service keeps writing, because each new one is stored."""
        if now - self.changed_at >= _QUIET_S:
            self.changes = 0
        if seen.digest != self.digest:
            self.digest, self.changed_at, self.changes = seen.digest, now, self.changes + 1
        return replace(seen, digest="") if seen.is_written and self.changes > _MOST_CHANGES else seen


class MountWatch:
    """Reads the `mounts` in a thread, and passes on each one that differs from its record."""

    def __init__(
        self, mounts: Callable[[], Iterable[BindMount]], note: Callable[[str, WatchedFiles], None]
    ) -> None:
        self._mounts, self._note = mounts, note
        self.disk = Disk(folders.contents_at, folders.is_older, folders.inode)
        self._daemon, self._is_due = dockerd.ABSENT, asyncio.Event()
        self._looks: dict[tuple[str, str], _Look] = {}
        """By key and path."""

    def wake(self) -> None:
        """Look at new mounts now."""
        self._is_due.set()

    async def run(self) -> None:
        """Until cancelled. A host without such mounts only waits."""
        while True:
            self._is_due.clear()
            mounts = {(mount.key, mount.path): mount for mount in self._mounts()}
            self._looks = {place: self._looks.get(place) or _Look() for place in mounts}
            for place, mount in mounts.items():
                if (look := self._looks[place]).next_at <= (now := asyncio.get_running_loop().time()):
                    seen, took_s = await asyncio.to_thread(self._read, mount)
                    look.next_at = now + max(PERIOD_S / 2, took_s * _PAUSE_PER_WORK)
                    self._note(mount.key, look.settled(seen, now))
            await (wait_at_most(self._is_due, PERIOD_S) if mounts else self._is_due.wait())

    def _read(self, mount: BindMount) -> tuple[WatchedFiles, float]:
        """The agent's unit hides /home and /root, so the path leads through Docker's mounts."""
        if not self._daemon.is_alive:
            self._daemon = dockerd.of_host() or dockerd.ABSENT
        path, began_at = str(self._daemon.path_of(mount.path)), time.thread_time()
        seen = self.disk.look(mount.known, path, created_at=mount.created_at, needs_digest=mount.needs_digest)
        return seen, time.thread_time() - began_at
