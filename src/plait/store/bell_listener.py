"""Listening to the bell of a database (`bell.py`) by inotify(7), in the event loop."""

import asyncio
import ctypes
import errno
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from plait.store.api import StoreError
from plait.store.bell import bell_of

_IN_MODIFY = 0x002
_IN_ATTRIB = 0x004
_IN_CLOSE_WRITE = 0x008
_IN_DELETE_SELF = 0x400
_IN_MOVE_SELF = 0x800
_RUNG = _IN_MODIFY | _IN_CLOSE_WRITE
_GONE = _IN_ATTRIB | _IN_DELETE_SELF | _IN_MOVE_SELF
_EVENTS_BYTES = 16 * 1024

_libc = ctypes.CDLL(None, use_errno=True)


class Listener:
    """Wakes the event loop's thread at each ring, its own process's too."""

    def __init__(self, database: Path) -> None:
        self._inotify = -1
        self._masks = ((bell_of(database), _RUNG | _GONE), (database, _GONE))
        self._watched: set[int] = set()
        self._loop: asyncio.AbstractEventLoop | None = None

    def listen(self, on_ring: Callable[[], None]) -> None:
        """Call `on_ring` in the running loop after every ring, and when the database is removed or replaced.

        Raises StoreError if the system has no inotify instance left.
        """
        self._inotify = _libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        if self._inotify < 0:
            raise _inotify_error(ctypes.get_errno(), "fs.inotify.max_user_instances")
        self.watch_files()
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(self._inotify, self._on_events, on_ring)

    def stop_listening(self) -> None:
        if self._loop is not None:
            self._loop.remove_reader(self._inotify)
            self._loop = None
        if self._inotify >= 0:
            os.close(self._inotify)
            self._inotify = -1
            self._watched = set()

    def watch_files(self) -> bool:
        """Listen to the files as they are now; True if one of them is new, so that a ring may be missed.

        The bell's file may be removed, and the next process that commits creates a new one. Raises
        StoreError.
        """
        before = self._watched
        self._watched = {self._watch(path, mask) for path, mask in self._masks}
        return not self._watched <= before

    def _watch(self, path: Path, mask: int) -> int:
        """The number of the watch, the same for the same file; -1 if there is no file."""
        watched = int(_libc.inotify_add_watch(self._inotify, os.fsencode(path), mask))
        if watched < 0 and (code := ctypes.get_errno()) != errno.ENOENT:
            raise _inotify_error(code, "fs.inotify.max_user_watches")
        return watched

    def _on_events(self, on_ring: Callable[[], None]) -> None:
        with suppress(BlockingIOError):
            while os.read(self._inotify, _EVENTS_BYTES):
                pass
        on_ring()


def _inotify_error(code: int, limit: str) -> StoreError:
    return StoreError(f"inotify: {os.strerror(code)}: raise {limit} (sysctl -w {limit}=1024)")
