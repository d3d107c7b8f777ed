"""Write one kind of records under this host's name: the states of its ports, or the health of its backends.

    set(id, record) --differs--> read the keys that it depends on --due--> one commit for many --> settled

Rule 1: state, not history. Of all records that were set for an id only the last one is written, and only if
the store has another one.
Rule 2: nothing is written while another agent has this host's name (`allow_writes`).
Rule 3: a commit fails if a key that its records depend on has changed since it was read; then these records
are compared again. So a port that was deleted or moved in the meantime leaves no record behind.
Rule 4: while the store is unavailable, records wait, and newer ones replace them.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from typing import ClassVar, Generic, TypeVar

import structlog

from plait.model.codec import encode
from plait.model.entities import Entity
from plait.runtime.retry import Retry
from plait.store.api import MAX_COMMIT_OPS, Conflict, Delete, Item, Put, Store, StoreError, Write
from plait.store.kinds import RecordKind
from plait.store.reads import as_read, portions

log = structlog.get_logger("plait.report")

R = TypeVar("R")
E = TypeVar("E", bound=Entity)


class OwnRecords(ABC, Generic[R]):
    """The writer of one kind of records. A subclass decides which are due, and which keys they depend on."""

    WHAT: ClassVar[str]
    """The records' name in the log."""

    def __init__(self, store: Store) -> None:
        self.can_wait: Callable[[str], bool] = lambda id: False
        """Whether a record is worth no commit of its own, because it will be set again."""
        self._store = store
        self._waiting: dict[str, R | None] = {}
        self._writing: dict[str, R | None] = {}
        self._wake = asyncio.Event()
        self._may_write = asyncio.Event()

    def allow_writes(self, is_allowed: bool) -> None:
        """Set whether records may be written: only while this agent owns its host's name."""
        if is_allowed:
            self._may_write.set()
        else:
            self._may_write.clear()

    def set(self, id: str, record: R | None) -> None:
        """Set the desired record, or None to remove it."""
        self._waiting[id] = record
        if not self.can_wait(id):
            self._wake.set()

    async def run(self) -> None:
        """Run for ever."""
        while await self._wake.wait():
            async for retry in Retry():
                await self._may_write.wait()
                self._wake.clear()
                self._writing, self._waiting = self._waiting, {}
                try:
                    await self._write_all()
                    break
                except StoreError as error:
                    log.log(
                        retry.level,
                        f"{self.WHAT} can't be written, trying again",
                        records=len(self._writing),
                        reason=str(error),
                    )
                    self._compare_again()

    async def _write_all(self) -> None:
        for id, record in list(self._writing.items()):
            if not self._differs(id, record):
                self._settle(id, None)
        fences = {id: self._depends_on(id) for id in sorted(self._writing)}
        together = MAX_COMMIT_OPS // max(map(len, fences.values()), default=1)
        for ids in portions(list(fences), together):
            await self._write({id: fences[id] for id in ids})
        self._compare_again()

    async def _write(self, fences: Mapping[str, Sequence[str]]) -> None:
        """Write the records of some ids, each fenced by its keys. After a conflict they stay unsettled."""
        items = (await self._store.get([key for keys in fences.values() for key in keys])).items
        due = {id: self._due(id, self._writing[id], items) for id in fences}
        writes = {id: write for id, write in due.items() if write is not None}
        unchanged = [as_read(items, key) for id in writes for key in fences[id]]
        if writes and isinstance(await self._store.commit(unchanged, list(writes.values())), Conflict):
            return
        for id, write in due.items():
            self._settle(id, write)

    def _settle(self, id: str, write: Write | None) -> None:
        self._settled(id, self._writing.pop(id), write)

    def _compare_again(self) -> None:
        """Queue the unsettled records again. Records that were set in the meantime replace them."""
        if self._writing:
            self._waiting = {**self._writing, **self._waiting}
            self._writing = {}
            self._wake.set()

    # -- defined by a subclass

    def _differs(self, id: str, record: R | None) -> bool:
        """Whether the store may have another record than this one, as far as is known without reading."""
        return True

    @abstractmethod
    def _depends_on(self, id: str) -> Sequence[str]:
        """Return the keys that decide whether a record is due."""

    @abstractmethod
    def _due(self, id: str, record: R | None, found: Mapping[str, Item]) -> Write | None:
        """Return the write that the keys' values require; None if there is none."""

    @abstractmethod
    def _settled(self, id: str, record: R | None, write: Write | None) -> None:
        """Note that the store has the desired record. `write` is what was written for it, if anything."""


class OwnReport(OwnRecords[E]):
    """The writer of a report that a host has once. Its id is the host's name."""

    KIND: ClassVar[RecordKind]

    def __init__(self, store: Store) -> None:
        super().__init__(store)
        self._written: dict[str, E | None] = {}

    def _differs(self, id: str, record: E | None) -> bool:
        return (id, record) not in self._written.items()

    def _depends_on(self, id: str) -> Sequence[str]:
        return (self.KIND.key(id),)

    def _due(self, id: str, record: E | None, found: Mapping[str, Item]) -> Write | None:
        if record is None:
            return Delete(self.KIND.key(id)) if found else None
        return Put(self.KIND.key(id), encode(record))

    def _settled(self, id: str, record: E | None, write: Write | None) -> None:
        self._written[id] = record
