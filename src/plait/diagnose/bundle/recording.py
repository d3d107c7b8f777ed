"""An opened bundle, in place of the store and of the agent of the host that created it."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any, NoReturn

from plait.diagnose.bundle import archive
from plait.diagnose.bundle.archive import Stored
from plait.store.api import Compare, Revision, Store, StoreError, Write
from plait.store.memory import MemoryStore


class Recording:
    """The bundle at `path`. All methods raise StoreError."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.header = archive.read_header(path)

    def store(self) -> Store:
        """Return the store as it was; it takes no writes."""
        stored = archive.read(self.path, archive.STORE, Stored)
        if stored is None:
            raise StoreError(self._lack(archive.STORE))
        return _RecordedStore(stored)

    def answer(self, call: str) -> dict[str, Any] | None:
        """Return the agent's answer to a call; None if the bundle has none."""
        return archive.read(self.path, archive.of_agent(call), dict[str, Any])

    def lack_of_answer(self, call: str) -> str:
        """Return why the bundle has no answer to a call."""
        return self._lack(archive.of_agent(call))

    def _lack(self, member: str) -> str:
        reason = self.header.missing.get(member)
        return f"the bundle has no {member}" + (f" (when it was created: {reason[:500]})" if reason else "")


class _RecordedStore(MemoryStore):
    def __init__(self, stored: Stored) -> None:
        super().__init__()
        self._problems, revision = stored.problems, Revision(max(1, stored.revision))
        self._contents.restore(
            revision, ((key, text.encode(), revision, None) for key, text in stored.records.items())
        )

    async def problems(self) -> tuple[str, ...]:
        return self._problems

    async def commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> NoReturn:
        _refuse()

    async def grant(self, ttl_s: float) -> NoReturn:
        _refuse()


def _refuse() -> NoReturn:
    raise StoreError("a bundle can't be changed, and has no hosts to ask: run this in its cluster")
