"""A bell between processes: each commit rings it, watching processes wake, and no process polls.

The bell is an empty-looking file beside the database. Ringing writes one byte to it, and inotify(7) wakes the
others.

Rule 1: ring after the commit is visible, never before. (SQLite's write-ahead log can't be the bell: its last
write comes before the commit becomes visible; a watcher woken by it would look too early and then sleep on.)
Rule 2: no wake-up is lost. A process that is killed between commit and ring rings by dying: it holds the bell
open for writing, and when the kernel closes it, watchers wake (IN_CLOSE_WRITE), with the commit visible.
Rule 3: a ring carries no data; watchers read what changed. Rings may merge, and spurious ones are harmless.
"""

import os
from pathlib import Path


class Bell:
    """The bell of the database at `database`, held and rung by one thread; `driver.py` listens to it."""

    def __init__(self, database: Path) -> None:
        self._database = database
        self._path = bell_of(database)
        self._fd = -1

    def hold(self) -> None:
        """Open the bell, or create it with the database's owner and mode, so that every writer can ring it.

        Call it before every commit: from then on the bell rings when this process dies. Raises OSError.
        """
        if self._is_current():
            return
        self.release()
        like = self._database.stat()
        self._fd = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, like.st_mode & 0o777)
        made = os.fstat(self._fd)
        if (made.st_uid, made.st_gid) != (like.st_uid, like.st_gid) and os.geteuid() == 0:
            os.fchown(self._fd, like.st_uid, like.st_gid)
        if made.st_mode != like.st_mode and os.geteuid() in (0, made.st_uid):
            os.fchmod(self._fd, like.st_mode & 0o777)

    def ring(self) -> None:
        """Wake every listener on this machine, this process's own too."""
        try:
            os.pwrite(self._fd, b"\n", 0)
        except OSError:
            # A full disk may refuse even this byte; closing rings just as well.
            self.release()

    def release(self) -> None:
        """Close the file, which rings once more."""
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    def _is_current(self) -> bool:
        """Whether other processes listen to this file; it may have been removed and recreated."""
        if self._fd < 0:
            return False
        try:
            return os.path.samestat(os.stat(self._path), os.fstat(self._fd))
        except FileNotFoundError:
            return False


def bell_of(database: Path) -> Path:
    """Return the path of a database's bell."""
    return database.with_name(database.name + "-bell")
