"""The task that keeps a host's standby copy current.

Rule 1: a copy is replaced only from the same store, at a later revision. Any other copy is set aside.
Rule 2: a store at rest costs no read and no write, and the pause between copies grows with their size.
"""

import asyncio
import time
from collections.abc import Callable
from contextlib import aclosing, suppress

import structlog

from plait.cluster.recovery import standby
from plait.cluster.recovery.standby import Copies, Origin
from plait.model.formats import NewerFormat
from plait.net.threads import to_its_end
from plait.retry import Retry
from plait.store import keys
from plait.store.api import Committed, Compacted, Put, Revision, Store, StoreError

log = structlog.get_logger("plait.standby")

REST_S = 2.0
REST_PER_RECORD_S = 0.0002


class Keeper:
    """`on_fault` gets the reason why the disk refuses a copy, and "" after a success."""

    def __init__(self, store: Store, host: str, copies: Copies, on_fault: Callable[[str], None]) -> None:
        self._store = store
        self._host = host
        self._copies = copies
        self._on_fault = on_fault

    async def run(self) -> None:
        """Run until cancelled."""
        async for retry in Retry(first_s=1.0, last_s=5.0):
            try:
                await self._protect_former()
                while True:
                    revision, records = await self._write_copy()
                    self._on_fault("")
                    retry.succeeded()
                    await asyncio.sleep(max(REST_S, REST_PER_RECORD_S * records))
                    await self._until_changed(revision)
            except StoreError as error:  # The host's component `store` reports it.
                log.debug("the store can't be copied now", reason=str(error))
            except OSError as error:
                if retry.is_new(reason := error.strerror or str(error)):
                    log.warning("the standby copy can't be written, trying again", reason=reason)
                self._on_fault(reason)

    async def _protect_former(self) -> None:
        await self._store.get([keys.ROOT])  # An outage must not cost a reading of the file for each attempt.
        try:
            former = await asyncio.to_thread(standby.read, self._copies.current)
        except (FileNotFoundError, StoreError):
            return
        except NewerFormat:
            self._copies.set_aside()
            return
        comparison = await standby.compare(self._store, former)
        if comparison.lacks_changes:
            self._copies.keep_as_newer()
        elif not comparison.is_same:
            self._copies.set_aside()

    async def _write_copy(self) -> tuple[Revision, int]:
        """Write a copy, and return its revision and the number of records."""
        marked = await self._store.commit([], [Put(keys.standby(self._host), b"")])
        assert isinstance(marked, Committed)
        snapshot, now = await self._store.snapshot(keys.ROOT), time.time()
        origin = Origin(self._host, now, snapshot.revision, marked.revision)
        await to_its_end(lambda: self._copies.write(standby.encode(snapshot, origin), now))
        return snapshot.revision, len(snapshot.items)

    async def _until_changed(self, revision: Revision) -> None:
        with suppress(Compacted):
            async with aclosing(self._store.watch(keys.ROOT, revision)) as batches:
                async for batch in batches:
                    if any(standby.is_copied(change.key) for change in batch.changes):
                        return
