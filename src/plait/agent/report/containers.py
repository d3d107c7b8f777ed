"""Writes the records of this host's containers (`model/engines/container_records.py`).

Rule 1: a change waits `WAIT_S` for a commit of the replica, and joins it. So a container's start needs no
further commit, and a crash loop causes at most one in that time.
Rule 2: a stored record is removed when its engine has answered without its container. While the engine is
silent the record says since when, and it is removed after `UNSEEN_S`.
Rule 3: the stored records are read again whenever they may differ from those that were written: after an
error, and when the host has registered anew. Nothing watches them.
Rule 4: a host has at most `MAX_RECORDS`, those that run and then the newest. Jobs that nobody removes would
otherwise fill the store, and take a confined host over its quota.
"""

import asyncio
import time
from collections.abc import Collection
from itertools import starmap
from typing import NamedTuple

import structlog
from msgspec.structs import replace

from plait.agent.faults import Faults
from plait.agent.part import Part
from plait.agent.replica.replica import Replica
from plait.model.codec import encode
from plait.model.engines.container_records import MAX_ENTRIES, ContainerRecord
from plait.model.health import fault_kinds
from plait.runtime.retry import Retry
from plait.runtime.tasks import wait_at_most
from plait.store import keys
from plait.store.api import Delete, Put, StoreDenied, StoreError, Write
from plait.store.moving.records import commits
from plait.store.reads import portions, reported

log = structlog.get_logger("plait.report")

WAIT_S = 2.5
MAX_RECORDS = 2000
UNSEEN_S = 7 * 24 * 3600
_TOGETHER = 32
_DENIED_PAUSE_S = 10.0
_SOURCE = "list of containers"


class _Engine(NamedTuple):
    """`listed`: the ids of the containers that an engine had when it began to answer."""

    listed: Collection[str] | None = None
    silent_since: int = 0


class ContainerRecords(Part):
    """The frontends `put` each container's record, and report whether their engines answer."""

    only_observes = True

    def __init__(self, replica: Replica, faults: Faults) -> None:
        self._replica = replica
        self._faults = faults
        self._host = replica.records.host
        self._engines: dict[str, _Engine] = {}
        self._wanted: dict[str, ContainerRecord | None] = {}
        self._stored: dict[str, ContainerRecord | None] = {}
        """None: the record is unreadable."""
        self._is_read = False
        self._dirty: set[str] = set()
        self._left_out: set[str] = set()
        self._is_due, self._may_write = asyncio.Event(), asyncio.Event()
        self._may_write.set()
        self._is_due.set()

    def put(self, id: str, record: ContainerRecord | None) -> None:
        """Set the record of a container; None if it is gone, or is not to be listed."""
        if record is not None:
            record = record.after(self._wanted.get(id) or self._stored.get(id))
        if id not in self._wanted or self._wanted[id] != record:
            self._wanted[id] = record
            self._mark([id])
            self._report_full_lists(id, record)

    def _report_full_lists(self, id: str, record: ContainerRecord | None) -> None:
        faults = []
        if record is not None and (lists := ", ".join(map(repr, record.full_lists))):
            lacks = f"its entries after the first {MAX_ENTRIES} in the lists {lists} of 'plait ps'"
            remedy = "see them by 'docker inspect' on its host"
            faults.append(fault_kinds.CONTAINER_LIMIT(container=record.name, lacks=lacks, remedy=remedy))
        self._faults.set(f"lists of {id}", *faults)

    def note_list(self, engine: str, ids: Collection[str]) -> None:
        """Take all containers of an engine that has begun to answer. Their records have to follow."""
        self._engines[engine] = _Engine(listed=frozenset(ids))
        for id, record in list(self._wanted.items()):
            if record is not None and record.engine == engine and id not in ids:
                self.put(id, None)
        self._mark({*self._stored, *self._wanted})

    def note_silence(self, engine: str) -> None:
        """Take that an engine does not answer."""
        if not self._engines.get(engine, _Engine()).silent_since:
            self._engines[engine] = _Engine(silent_since=int(time.time()))
            self._mark({*self._stored, *self._wanted})

    def allow_writes(self, is_allowed: bool) -> None:
        (self._may_write.set if is_allowed else self._may_write.clear)()
        self.read_again()

    def read_again(self) -> None:
        self._is_read = False
        self._is_due.set()

    def _mark(self, ids: Collection[str]) -> None:
        self._dirty.update(ids)
        if ids:
            self._is_due.set()

    async def run(self) -> None:
        """Run until cancelled."""
        self.read_again()
        async for retry in Retry():
            try:
                while True:
                    await self._round()
                    self._faults.clear(_SOURCE)
                    retry.succeeded()
            except StoreError as error:
                log.debug("containers can't be listed in the store yet", reason=str(error))
                self.read_again()
                if isinstance(error, StoreDenied):
                    self._faults.set(_SOURCE, fault_kinds.CONTAINERS_UNLISTED())
                    await asyncio.sleep(_DENIED_PAUSE_S)

    async def _round(self) -> None:
        """Wait for changes, and write them. Raises StoreError."""
        await wait_at_most(self._is_due, self._next_expiry_s())
        if not self._is_due.is_set():
            self._dirty.update(self._stored)
        await self._may_write.wait()
        if not self._is_read:
            await self._read()
        self._limit()
        if any(map(self._differs, self._dirty)):
            await self._replica.next_commit(WAIT_S)
        if not (self._is_read and self._may_write.is_set()):
            return
        self._is_due.clear()
        self._limit()
        dirty, self._dirty = self._dirty, set()
        changes = [(id, self._desired(id)) for id in sorted(dirty) if self._differs(id)]
        for portion in portions(changes, _TOGETHER):
            for writes in commits(starmap(self._write, portion)):
                await self._replica.commit([], writes)
            for id, record in portion:
                if record is None:
                    del self._stored[id]
                else:
                    self._stored[id] = record
        for id in dirty - self._stored.keys():
            if id in self._wanted and self._wanted[id] is None:
                del self._wanted[id]

    async def _read(self) -> None:
        self._is_read, prefix = True, keys.container.prefix(self._host)
        items = (await self._replica.snapshot(prefix)).items
        self._stored = {
            key.removeprefix(prefix): reported(ContainerRecord, key, item.value)
            for key, item in items.items()
        }
        for id, record in self._wanted.items():
            self._wanted[id] = record and record.after(self._stored.get(id))
        self._dirty.update(self._stored, self._wanted)

    def _limit(self) -> None:
        """Apply rule 4."""
        if len(self._wanted) <= MAX_RECORDS and not self._left_out:
            return
        records = sorted(
            filter(None, self._wanted.values()), key=lambda one: (one.has_process, one.since, one.id)
        )
        before, self._left_out = self._left_out, {record.id for record in records[:-MAX_RECORDS]}
        self._dirty |= before ^ self._left_out
        faults = [fault_kinds.CONTAINERS_TOO_MANY(most=MAX_RECORDS)] if self._left_out else []
        self._faults.set("number of containers", *faults)

    def _desired(self, id: str) -> ContainerRecord | None:
        stored = self._stored.get(id)
        if (record := self._wanted.get(id, stored)) is None or id in self._left_out:
            return None
        engine = self._engines.get(record.engine, _Engine())
        if engine.silent_since:
            unseen_since = (stored and stored.unseen_since) or engine.silent_since
            return (
                replace(record, unseen_since=unseen_since) if time.time() < unseen_since + UNSEEN_S else None
            )
        is_gone = id not in self._wanted and engine.listed is not None and id not in engine.listed
        return None if is_gone else record

    def _differs(self, id: str) -> bool:
        desired = self._desired(id)
        return id in self._stored if desired is None else desired != self._stored.get(id)

    def _write(self, id: str, record: ContainerRecord | None) -> Write:
        key = keys.container(self._host, id)
        return Delete(key) if record is None else Put(key, encode(record))

    def _next_expiry_s(self) -> float | None:
        unseen = [record.unseen_since for record in self._stored.values() if record and record.unseen_since]
        return max(WAIT_S, min(unseen) + UNSEEN_S - time.time()) if unseen else None
