"""The embedded store: one SQLite file that several processes of one machine share, without a server.

Every store has one worker thread that touches the file, so the event loop never waits for a disk. Other
processes notice a commit by a bell (`bell.py`): no polling, no CPU at rest. One follower per store
wakes by the bell, reads which keys changed, and wakes the watches that these concern (`interest.py`); a watch
then reads its changes from the history in the file, so nothing is buffered for slow ones.
"""

import asyncio
import ctypes
import errno
import os
import shutil
from collections.abc import AsyncGenerator, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import TypeVar, TypeVarTuple, Unpack

from plait.runtime.tasks import wait_at_most
from plait.store.api import (
    ABSENT,
    Batch,
    Committed,
    Compare,
    Conflict,
    Driver,
    LeaseId,
    Revision,
    Snapshot,
    StoreError,
    Write,
)
from plait.store.interest import Interest, Watch
from plait.store.limits import check_commit, check_get, check_ttl
from plait.store.sqlite.bell import bell_of
from plait.store.sqlite.file import HISTORY_BYTES, PATIENCE_S, ChangedKeys, SqliteFile, Synchronous

_T = TypeVar("_T")
_Args = TypeVarTuple("_Args")

LEAST_FREE_BYTES = 2 * HISTORY_BYTES
"""Free disk space for a history that fills up, and for the write-ahead log."""


class SqliteStore(Driver):
    """The store contract over the file `path`; its directory must exist.

    The first commit, lease or watch creates the file; until then reads find an empty store.

    `synchronous`: "full" waits for the disk at every commit; "normal" may lose the last at a power cut.
    """

    def __init__(
        self,
        path: str | Path,
        *,
        synchronous: Synchronous = "full",
        patience_s: float = PATIENCE_S,
        history_bytes: int = HISTORY_BYTES,
    ) -> None:
        self._path = Path(path).absolute()
        self._listener = BellListener(self._path)
        self._file = SqliteFile(
            self._path,
            synchronous=synchronous,
            patience_s=patience_s,
            history_bytes=history_bytes,
        )
        self._worker = ThreadPoolExecutor(max_workers=1, thread_name_prefix="plait-sqlite")
        self._interest = Interest()
        self._rung = asyncio.Event()
        self._follower: asyncio.Task[None] | None = None
        self._following: asyncio.Future[bool] | None = None
        self._followed_to = ABSENT
        self._closed = False

    async def snapshots(self, prefixes: Sequence[str]) -> list[Snapshot]:
        return await self._run(self._file.snapshots, prefixes)

    async def first(self, prefix: str, count: int) -> Snapshot:
        return (await self._run(self._file.snapshots, [prefix], count))[0]

    async def get(self, keys: Sequence[str]) -> Snapshot:
        check_get(keys)
        return await self._run(self._file.get, keys)

    async def commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> Committed | Conflict:
        check_commit(compares, writes)
        return await self._run(self._file.commit, compares, writes)

    async def watch(self, prefix: str, after: Revision) -> AsyncGenerator[Batch, None]:
        self._check_open()
        watch = Watch(prefix, after)
        with self._interest.following(watch):
            # The follower has to be running before the first read: else a commit between the two would be
            # lost.
            if not await self._follow():
                return
            if self._followed_to <= after:
                # Later commits wake the watch, so hundreds of new watches need no first read.
                watch.end_reading(after, more=False)
            while not self._closed:
                await watch.wait()
                if self._closed:
                    return
                if watch.failure is not None:
                    raise watch.failure
                if (first := watch.begin_reading()) is None:
                    continue
                read = await self._run(self._file.changes, prefix, first)
                watch.end_reading(read.up_to, more=read.more)
                if read.batch is not None:
                    yield read.batch

    async def grant(self, ttl_s: float) -> LeaseId:
        check_ttl(ttl_s)
        await self._follow()
        return await self._run(self._file.grant, ttl_s)

    async def keep_alive(self, lease: LeaseId) -> None:
        await self._run(self._file.keep_alive, lease)

    async def revoke(self, lease: LeaseId) -> None:
        await self._run(self._file.revoke, lease)

    async def problems(self) -> tuple[str, ...]:
        free_bytes = (await asyncio.to_thread(shutil.disk_usage, self._path.parent)).free
        if free_bytes > LEAST_FREE_BYTES:
            return ()
        return (f"the disk of {self._path} has {free_bytes >> 20} MiB left: free some space",)

    async def compact(self, revision: Revision) -> None:
        """Discard the history up to and including `revision`; its size is also bounded automatically."""
        await self._run(self._file.compact, revision)

    async def close(self) -> None:
        if self._closed:
            return
        self._closed = True
        self._file.stop()
        self._interest.wake_all()
        try:
            if self._follower is not None:
                self._follower.cancel()
                # Not `await self._follower`: a caller that is cancelled meanwhile has to notice.
                await asyncio.wait([self._follower])
        finally:
            if self._following is not None and not self._following.done():
                self._following.set_result(False)
            closing = asyncio.get_running_loop().run_in_executor(self._worker, self._file.close)
            self._worker.shutdown(wait=False)
            await closing

    def _check_open(self) -> None:
        if self._closed:
            raise StoreError(f"store {self._path} is closed", "open it again")

    async def _run(self, work: Callable[[Unpack[_Args]], _T], *args: *_Args) -> _T:
        self._check_open()
        return await asyncio.get_running_loop().run_in_executor(self._worker, work, *args)

    async def _follow(self) -> bool:
        """Wait until the follower sees all further changes; False if the store was closed meanwhile."""
        if self._follower is None or self._follower.done():
            self._following = asyncio.get_running_loop().create_future()
            self._follower = asyncio.create_task(self._follow_changes(self._following))
        assert self._following is not None
        # Shielded: a cancelled caller must not stop the follower of the others.
        return await asyncio.shield(self._following)

    async def _follow_changes(self, following: asyncio.Future[bool]) -> None:
        try:
            await self._run(self._file.open)
            self._listener.listen(self._rung.set)
            changed = await self._run(self._file.changed_keys, None)
            self._followed_to = changed.revision
            following.set_result(True)
            while True:
                if not changed.more:
                    await wait_at_most(self._rung, changed.next_expiry_s)
                self._rung.clear()
                after = changed.revision
                # Reading ends the leases that are due.
                changed = await self._run(self._file.changed_keys, after)
                self._touch_watches(after, changed)
                self._followed_to = changed.revision
                if self._listener.watch_files():
                    self._rung.set()
        except StoreError as error:
            self._fail(following, error)
        except Exception as error:
            self._fail(following, StoreError(f"store {self._path} can't be followed: {error!r}"))
        finally:
            self._listener.stop_listening()

    def _fail(self, following: asyncio.Future[bool], error: StoreError) -> None:
        if following.done():
            self._interest.fail_all(error)
        else:
            following.set_exception(error)

    def _touch_watches(self, after: Revision, changed: ChangedKeys) -> None:
        if changed.touched is None:
            self._interest.touch_all(after + 1)
            return
        for revision, key in changed.touched:
            self._interest.touch(revision, (key,))


_IN_MODIFY = 0x002
_IN_ATTRIB = 0x004
_IN_CLOSE_WRITE = 0x008
_IN_DELETE_SELF = 0x400
_IN_MOVE_SELF = 0x800
_RUNG = _IN_MODIFY | _IN_CLOSE_WRITE
_GONE = _IN_ATTRIB | _IN_DELETE_SELF | _IN_MOVE_SELF
_EVENTS_BYTES = 16 * 1024

_libc = ctypes.CDLL(None, use_errno=True)


class BellListener:
    """Listens to the bell by inotify(7), and wakes the event loop at each ring, its own process's too."""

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
    return StoreError(f"inotify: {os.strerror(code)}", f"raise {limit} (sysctl -w {limit}=1024)")
