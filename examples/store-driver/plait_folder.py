"""The store `folder:///path`: an ordered list whose entries are numbered files."""

import asyncio
import fcntl
from collections.abc import AsyncIterator
from itertools import count
from pathlib import Path
from urllib.parse import unquote, urlsplit

from plait.store.api import Driver, StoreError
from plait.store.ordered.connection import ordered_store
from plait.store.ordered.log import Log

POLL_S = 0.005


def open_store(url: str) -> Driver:
    """The entry point. It checks the URL, and touches nothing yet."""
    parts = urlsplit(url)
    if parts.netloc or not parts.path:
        raise StoreError("store URL names no folder: write folder:///path")
    folder = Path(unquote(parts.path))

    async def connect() -> Log:
        if not folder.is_dir():
            raise StoreError(f"there is no folder {folder}: create it")
        return FolderLog(folder)

    return ordered_store(connect)


class FolderLog:
    """An OSError of any call ends this connection, and Plait opens a new one."""

    def __init__(self, folder: Path) -> None:
        self.name = f"folder {folder}"
        self._folder = folder
        self._last = folder / "last"

    async def append(self, entry: bytes) -> None:
        await asyncio.to_thread(self._append, entry)

    async def entries(self) -> AsyncIterator[tuple[int, bytes]]:
        for position in count(min(self._positions(), default=1)):
            while position > self._read_last():  # noqa: ASYNC110 (a real database wakes its readers)
                await asyncio.sleep(POLL_S)
            yield position, (self._folder / str(position)).read_bytes()

    async def last(self) -> int:
        return self._read_last()

    async def trim(self, up_to: int) -> None:
        for position in range(min(self._positions()), up_to + 1):
            (self._folder / str(position)).unlink(missing_ok=True)

    async def problems(self) -> list[str]:
        return ["it is an example, and a power cut loses commits: use sqlite://"]

    async def close(self) -> None:
        """No file stays open."""

    def _append(self, entry: bytes) -> None:
        """An entry counts once `last` names it, so a writer may be killed at any point."""
        with (self._folder / "lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            position, draft = str(self._read_last() + 1), self._folder / "draft"
            (self._folder / position).write_bytes(entry)
            draft.write_text(position)
            draft.replace(self._last)

    def _read_last(self) -> int:
        return int(self._last.read_text()) if self._last.exists() else 0

    def _positions(self) -> list[int]:
        return [int(file.name) for file in self._folder.iterdir() if file.name.isdecimal()]
