"""Reading a SQLite store in the thread that asks, for a command that prints a list and ends.

Its coroutines never wait, so no event loop has to run them.
"""

from collections.abc import Coroutine, Sequence
from pathlib import Path
from typing import Any, TypeVar

from plait.store.api import Snapshot
from plait.store.limits import check_get
from plait.store.sqlite_file import SqliteFile, Synchronous

R = TypeVar("R")


class SqliteReader:
    """The reading part of the store contract over the file `path`."""

    def __init__(self, path: str | Path, *, synchronous: Synchronous = "full") -> None:
        self._file = SqliteFile(Path(path).absolute(), synchronous=synchronous)

    async def snapshot(self, prefix: str) -> Snapshot:
        return self._file.snapshots([prefix])[0]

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


def at_once(work: Coroutine[Any, Any, R]) -> R:
    """Return what `work` returns, which awaits nothing but a `SqliteReader`."""
    try:
        work.send(None)
    except StopIteration as end:
        result: R = end.value
        return result
    work.close()
    raise RuntimeError("reading a file waited for something else: run it in an event loop")
