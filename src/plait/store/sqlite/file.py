"""The SQLite file of a store: its tables, and every transaction as a function that blocks.

Rule 1: one thread uses an object of this class (`driver.py` owns it).
Rule 2: every operation is one SQL transaction, and runs again from its start while another process is busy.
Rule 3: leases that are due end before anything else is read or written, so no reader sees expired keys.

A lease counts in CLOCK_MONOTONIC, which all processes of a machine share and which stands still while it
sleeps. A lease is from before a reboot, and so has expired, if it has another boot id and was renewed later
than that clock shows now. The id alone proves nothing: in a container of systemd-nspawn, a sandboxed service
has the kernel's, and commands have the container's.

Commits wait for the disk (`synchronous=FULL`), because with NORMAL a power cut takes back acknowledged claims
and repeats revisions. `sqlite:///path?synchronous=normal` is for labs.
"""

import os
import sqlite3
import threading
import time
from collections.abc import Callable, Coroutine, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, Literal, NamedTuple, TypeVar

from plait.store.api import (
    ABSENT,
    Batch,
    Change,
    Committed,
    Compacted,
    Compare,
    Conflict,
    Delete,
    Item,
    KeyAt,
    LeaseId,
    LeaseLost,
    PrefixUnchanged,
    Put,
    Reader,
    Revision,
    Snapshot,
    StoreError,
    StoreReplaced,
    StoreUnavailable,
    Write,
    WrittenSince,
)
from plait.store.limits import after_prefix, check_get
from plait.store.sqlite.bell import Bell
from plait.store.sqlite.schema import empty_database, explain, open_database

_T = TypeVar("_T")

Synchronous = Literal["full", "normal"]

PATIENCE_S = 10.0
"""How long a transaction waits for other processes before the store counts as unavailable."""

HISTORY_BYTES = 64 << 20
"""How much history is kept for watches: some 200,000 small commits."""

_BUSY = (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED)
_RETRY_AFTER_S = (0.000_2, 0.002)
_BATCH_CHANGES = 1000
_BATCH_BYTES = 1 << 20
_REVISIONS_AT_ONCE = 1000
_ENTRY_BYTES = 100
_TRIM_SHARE = 64


MAX_LOG_BYTES = 16 << 20
"""How large the write-ahead log may become; SQLite itself tries to empty it from 4 MB on."""

_LOG_TIMEOUT_MS = 1000


class ChangedKeys(NamedTuple):
    """Changes up to `revision`: the keys by revision, or None if the history no longer has them."""

    revision: Revision
    touched: Sequence[tuple[Revision, str]] | None
    more: bool
    next_expiry_s: float | None


class HistoryRead(NamedTuple):
    """A watch's next batch (None: nothing that concerns it), how far it goes, and whether there is more."""

    batch: Batch | None
    up_to: Revision
    more: bool


class SqliteFile:
    """One open database. Every method may raise StoreError, and StoreUnavailable if others keep it locked."""

    def __init__(
        self,
        path: Path,
        *,
        synchronous: Synchronous = "full",
        patience_s: float = PATIENCE_S,
        history_bytes: int = HISTORY_BYTES,
    ) -> None:
        self._path = path
        self._log = path.with_name(f"{path.name}-wal")
        self._log_limit = MAX_LOG_BYTES
        self._synchronous = synchronous
        self._patience_s = patience_s
        self._history_bytes = history_bytes
        self._bell = Bell(path)
        self._has_changes = False
        self._stopping = threading.Event()
        self._db: sqlite3.Connection | None = None
        self._opened: os.stat_result | None = None
        self._boot = Path("/proc/sys/kernel/random/boot_id").read_text().strip()

    def stop(self) -> None:
        """Stop waiting for other processes; any thread may call it."""
        self._stopping.set()

    def open(self) -> None:
        """Open file and bell now, not at first use."""
        self._transact("BEGIN", lambda db: None)

    def close(self) -> None:
        if self._db is not None:
            self._db.close()
            self._db = None
        self._bell.release()

    def snapshots(self, prefixes: Sequence[str], most: int = -1) -> list[Snapshot]:
        """`most` keys of each prefix, the first ones; all if it is negative."""

        def work(db: sqlite3.Connection) -> list[Snapshot]:
            revision, found = _revision(db), []
            for prefix in prefixes:
                condition, bounds = _under(prefix)
                query = f"SELECT key, value, revision FROM items WHERE {condition} ORDER BY key LIMIT ?"
                rows = db.execute(query, (*bounds, most))
                found.append(Snapshot(revision, {key: Item(value, at) for key, value, at in rows}))
            return found

        return self._read(work)

    def get(self, keys: Sequence[str]) -> Snapshot:
        def work(db: sqlite3.Connection) -> Snapshot:
            marks = ",".join("?" * len(keys))
            rows = db.execute(f"SELECT key, value, revision FROM items WHERE key IN ({marks})", tuple(keys))
            return Snapshot(_revision(db), {key: Item(value, revision) for key, value, revision in rows})

        return self._read(work)

    def commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> Committed | Conflict:
        def work(db: sqlite3.Connection) -> Committed | Conflict | LeaseLost:
            failed = tuple(compare for compare in compares if not _holds(db, compare))
            if failed:
                return Conflict(failed)
            for lease in {write.lease for write in writes if isinstance(write, Put)} - {None}:
                if db.execute("SELECT 1 FROM leases WHERE id = ?", (lease,)).fetchone() is None:
                    return LeaseLost(f"lease {lease} is gone: grant a new one and write again")
            self._apply(db, writes)
            return Committed(_revision(db))

        outcome = self._write(work)
        if isinstance(outcome, LeaseLost):
            raise outcome
        return outcome

    def changes(self, prefix: str, first: Revision) -> HistoryRead:
        """The commits from `first` on, as far as they fit a batch. Raises Compacted."""

        def work(db: sqlite3.Connection) -> HistoryRead:
            if first <= (compacted := _compacted(db)):
                raise Compacted(
                    f"revision {first} has been compacted, up to {compacted}: take a new snapshot"
                )
            condition, bounds = _under(prefix)
            rows = db.execute(
                f"SELECT revision, key, value FROM history WHERE revision >= ? AND {condition}"
                " ORDER BY revision, key",
                (first, *bounds),
            )
            found: list[Change] = []
            last, size_bytes = Revision(first - 1), 0
            for revision, key, value in rows:
                if revision != last and (len(found) >= _BATCH_CHANGES or size_bytes >= _BATCH_BYTES):
                    return HistoryRead(Batch(last, tuple(found)), last, more=True)
                last = revision
                found.append(Change(key, value))
                size_bytes += len(value or b"")
            return HistoryRead(Batch(last, tuple(found)) if found else None, _revision(db), more=False)

        return self._read(work)

    def changed_keys(self, after: Revision | None) -> ChangedKeys:
        """Which keys changed since `after` (None: since now), and when the next lease is due."""

        def work(db: sqlite3.Connection) -> ChangedKeys:
            now = _revision(db)
            since = now if after is None else after
            if since < _compacted(db):
                return ChangedKeys(now, None, more=False, next_expiry_s=self._next_expiry_s(db))
            up_to = min(now, Revision(since + _REVISIONS_AT_ONCE))
            touched = db.execute(
                "SELECT revision, key FROM history WHERE revision > ? AND revision <= ? ORDER BY revision",
                (since, up_to),
            ).fetchall()
            return ChangedKeys(up_to, touched, more=up_to < now, next_expiry_s=self._next_expiry_s(db))

        return self._read(work)

    def grant(self, ttl_s: float) -> LeaseId:
        def work(db: sqlite3.Connection) -> LeaseId:
            cursor = db.execute(
                "INSERT INTO leases (ttl_s, expires, boot) VALUES (?, ?, ?)",
                (ttl_s, time.monotonic() + ttl_s, self._boot),
            )
            assert cursor.lastrowid is not None
            # Other processes have to know when the lease ends.
            self._has_changes = True
            return LeaseId(cursor.lastrowid)

        return self._write(work)

    def keep_alive(self, lease: LeaseId) -> None:
        def work(db: sqlite3.Connection) -> int:
            update = "UPDATE leases SET expires = ? + ttl_s WHERE id = ?"
            return db.execute(update, (time.monotonic(), lease)).rowcount

        if not self._write(work):
            raise LeaseLost(f"lease {lease} is gone: grant a new one and write its keys again")

    def revoke(self, lease: LeaseId) -> None:
        self._write(lambda db: self._end_lease(db, lease))

    def compact(self, revision: Revision) -> None:
        """Discard the history up to and including `revision`."""
        self._write(lambda db: _forget(db, min(revision, _revision(db))))

    def _read(self, work: Callable[[sqlite3.Connection], _T]) -> _T:
        if self._db is None and not self._path.exists():
            with closing(empty_database()) as nothing:
                return work(nothing)

        def unless_due(db: sqlite3.Connection) -> _T | None:
            return None if self._due(db) else work(db)

        result = self._transact("BEGIN", unless_due)
        return self._write(work) if result is None else result

    def _write(self, work: Callable[[sqlite3.Connection], _T]) -> _T:
        def after_expiry(db: sqlite3.Connection) -> _T:
            self._has_changes = False
            for lease in self._due(db):
                self._end_lease(db, lease)
            return work(db)

        result = self._transact("BEGIN IMMEDIATE", after_expiry)
        self._hold_log_to_size()
        if self._has_changes:
            self._bell.ring()
        return result

    def _hold_log_to_size(self) -> None:
        """Restart the write-ahead log if it has become large.

        SQLite does so by itself once there is no reader. With readers at all times, the log would only grow.
        """
        # The commit is durable already; a failure here must not make it look failed.
        with suppress(OSError, sqlite3.Error):
            size_bytes = self._log.stat().st_size
            if size_bytes > self._log_limit:
                self._log_limit = size_bytes + MAX_LOG_BYTES
                if self._empty_log():
                    self._log_limit = MAX_LOG_BYTES

    def _empty_log(self) -> bool:
        """Reads under way are waited for; those that begin meanwhile need no log."""
        db = self._database()
        db.execute(f"PRAGMA busy_timeout = {_LOG_TIMEOUT_MS}")
        try:
            (is_busy, _, _) = db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
        finally:
            db.execute("PRAGMA busy_timeout = 0")
        return not is_busy

    def _transact(self, begin: str, work: Callable[[sqlite3.Connection], _T]) -> _T:
        """Run `work` in a transaction of its own, and restart it while other processes hold the lock."""
        deadline = time.monotonic() + self._patience_s
        while True:
            try:
                return self._once(begin, work)
            except sqlite3.Error as error:
                if (getattr(error, "sqlite_errorcode", 0) & 0xFF) not in _BUSY:
                    raise explain(self._path, error) from error
            if time.monotonic() > deadline or self._stopping.is_set():
                raise StoreUnavailable(
                    f"store {self._path}: another process has kept it locked for {self._patience_s} s",
                    f"find it (fuser {self._path}) and end it",
                )
            import random  # Listings rarely wait, and start faster without it.

            self._stopping.wait(random.uniform(*_RETRY_AFTER_S))

    def _once(self, begin: str, work: Callable[[sqlite3.Connection], _T]) -> _T:
        db = self._database()
        self._hold_bell()
        try:
            db.execute(begin)
            result = work(db)
            db.execute("COMMIT")
        except BaseException:
            if db.in_transaction:
                db.execute("ROLLBACK")
            raise
        return result

    def _database(self) -> sqlite3.Connection:
        """The connection, opened at first use.

        Raises StoreReplaced for a file that was removed or replaced: no other process would see our writes.
        """
        if self._db is None:
            self._db, self._opened = open_database(self._path, self._synchronous)
            return self._db
        try:
            same = self._opened is not None and os.path.samestat(os.stat(self._path), self._opened)
        except FileNotFoundError:
            same = False
        if not same:
            raise StoreReplaced(f"store {self._path} was removed or replaced while in use", "start again")
        return self._db

    def _hold_bell(self) -> None:
        try:
            self._bell.hold()
        except OSError as error:
            bell = f"{self._path}-bell"
            raise StoreError(
                f"store {bell}: {error.strerror}", "give this user the right to write it"
            ) from error

    def _due(self, db: sqlite3.Connection) -> list[LeaseId]:
        rows = db.execute(
            "SELECT id FROM leases WHERE expires <= :now OR (boot <> :boot AND expires > :now + ttl_s)",
            {"now": time.monotonic(), "boot": self._boot},
        )
        return [LeaseId(lease) for (lease,) in rows]

    def _next_expiry_s(self, db: sqlite3.Connection) -> float | None:
        (first,) = db.execute("SELECT min(expires) FROM leases").fetchone()
        return None if first is None else max(0.0, first - time.monotonic())

    def _end_lease(self, db: sqlite3.Connection, lease: LeaseId) -> None:
        keys = db.execute("SELECT key FROM items WHERE lease = ? ORDER BY key", (lease,)).fetchall()
        self._apply(db, [Delete(key) for (key,) in keys])
        db.execute("DELETE FROM leases WHERE id = ?", (lease,))

    def _apply(self, db: sqlite3.Connection, writes: Sequence[Write]) -> None:
        """Apply one commit to items, history and revision. Writes that change nothing create no revision."""
        revision = _revision(db) + 1
        changes: list[tuple[int, str, bytes | None]] = []
        for write in writes:
            if isinstance(write, Put):
                db.execute(
                    "INSERT INTO items (key, value, revision, lease) VALUES (?, ?, ?, ?)"
                    " ON CONFLICT (key) DO UPDATE"
                    " SET value = excluded.value, revision = excluded.revision, lease = excluded.lease",
                    (write.key, write.value, revision, write.lease),
                )
                changes.append((revision, write.key, write.value))
            elif db.execute("DELETE FROM items WHERE key = ?", (write.key,)).rowcount:
                changes.append((revision, write.key, None))
        if not changes:
            return
        db.executemany("INSERT INTO history (revision, key, value) VALUES (?, ?, ?)", changes)
        size_bytes = sum(_ENTRY_BYTES + len(key) + len(value or b"") for _, key, value in changes)
        db.execute("UPDATE state SET revision = ?, history_bytes = history_bytes + ?", (revision, size_bytes))
        self._has_changes = True
        self._trim(db)

    def _trim(self, db: sqlite3.Connection) -> None:
        """Bound the history's size: discard a little of its oldest part whenever it exceeds the limit."""
        (size_bytes,) = db.execute("SELECT history_bytes FROM state").fetchone()
        if size_bytes <= self._history_bytes:
            return
        surplus = size_bytes - self._history_bytes + self._history_bytes // _TRIM_SHARE
        rows = db.execute(f"SELECT revision, {_SIZE} FROM history ORDER BY revision")
        up_to = 0
        while surplus > 0:
            up_to, entry_bytes = rows.fetchone()
            surplus -= entry_bytes
        rows.close()
        _forget(db, up_to)


_SIZE = f"{_ENTRY_BYTES} + length(CAST(key AS BLOB)) + ifnull(length(value), 0)"


def _forget(db: sqlite3.Connection, up_to: int) -> None:
    (size_bytes,) = db.execute(
        f"SELECT ifnull(sum({_SIZE}), 0) FROM history WHERE revision <= ?", (up_to,)
    ).fetchone()
    db.execute("DELETE FROM history WHERE revision <= ?", (up_to,))
    db.execute(
        "UPDATE state SET compacted = max(compacted, ?), history_bytes = history_bytes - ?",
        (up_to, size_bytes),
    )


def _revision(db: sqlite3.Connection) -> Revision:
    (revision,) = db.execute("SELECT revision FROM state").fetchone()
    return Revision(revision)


def _compacted(db: sqlite3.Connection) -> Revision:
    (compacted,) = db.execute("SELECT compacted FROM state").fetchone()
    return Revision(compacted)


def _under(prefix: str) -> tuple[str, tuple[str, ...]]:
    """The SQL condition for keys under `prefix`, and its values."""
    end = after_prefix(prefix)
    return ("key >= ?", (prefix,)) if end is None else ("key >= ? AND key < ?", (prefix, end))


def _holds(db: sqlite3.Connection, compare: Compare) -> bool:
    match compare:
        case KeyAt(key, revision):
            return _written_at(db, key) == revision
        case WrittenSince(key, revision):
            return _written_at(db, key) >= revision
        case PrefixUnchanged(prefix, revision):
            condition, bounds = _under(prefix)
            newer = f"SELECT 1 FROM items WHERE {condition} AND revision > ? LIMIT 1"
            return db.execute(newer, (*bounds, revision)).fetchone() is None


def _written_at(db: sqlite3.Connection, key: str) -> Revision:
    row = db.execute("SELECT revision FROM items WHERE key = ?", (key,)).fetchone()
    return ABSENT if row is None else Revision(row[0])


class SqliteReader(Reader):
    """The reading part of the store contract over the file `path`, for a command that prints a list and ends.

    It reads in the thread that asks. Its coroutines never wait, so no event loop has to run them.
    """

    def __init__(self, path: str | Path, *, synchronous: Synchronous = "full") -> None:
        self._file = SqliteFile(Path(path).absolute(), synchronous=synchronous)

    async def snapshots(self, prefixes: Sequence[str]) -> list[Snapshot]:
        return self._file.snapshots(prefixes)

    async def first(self, prefix: str, count: int) -> Snapshot:
        return self._file.snapshots([prefix], count)[0]

    async def get(self, keys: Sequence[str]) -> Snapshot:
        check_get(keys)
        return self._file.get(keys)

    def close(self) -> None:
        """Close the file."""
        self._file.close()


def at_once(work: Coroutine[Any, Any, _T]) -> _T:
    """Return what `work` returns, which awaits nothing but a `SqliteReader`."""
    try:
        work.send(None)
    except StopIteration as end:
        result: _T = end.value
        return result
    work.close()
    raise RuntimeError("reading a file waited for something else: run it in an event loop")
