"""The task that keeps a host's standby copy current.

Rule 1: a copy is replaced only from the same store, at a later revision. Any other copy is set aside,
after the changes that only it has were reported (`losses.py`).
Rule 2: a store at rest costs no read and no write, and the pause between copies grows with their size.
"""

import asyncio
import time
from collections.abc import Callable
from contextlib import aclosing, suppress
from pathlib import Path

import structlog
from msgspec.structs import replace

from plait.cluster.recovery import losses, standby
from plait.cluster.recovery.history import history_of
from plait.cluster.recovery.policy import Policy, digest, policy_of, without_defaults
from plait.cluster.recovery.standby import Copies, Copy, Origin
from plait.model.entities import Problem
from plait.model.formats import NewerFormat
from plait.runtime.retry import Retry
from plait.runtime.threads import to_its_end
from plait.store import keys
from plait.store.api import Committed, Compacted, Put, Revision, Snapshot, Store, StoreDenied, StoreError

log = structlog.get_logger("plait.standby")

REST_S = 2.0
REST_PER_RECORD_S = 0.0002


def dated_copy(snapshot: Snapshot, origin: Origin, last: Origin | None) -> tuple[Copy, Policy]:
    """Return a copy that knows when its policy changed, and that policy. `last`: that store's last copy."""
    copy = standby.copy_of(snapshot)
    policy = policy_of({**copy.records, **copy.membership})
    state = digest(without_defaults(policy))
    changed = last.changed if last and last.policy == state else (origin.revision, origin.made_at)
    return replace(copy, origin=replace(origin, policy=state, changed=changed)), policy


def _losses(former: Copy, snapshot: Snapshot, file: Path) -> dict[str, Problem] | None:
    """Return the reports for another store; None if its recovery has recorded no fork."""
    present = history_of(standby.copy_of(snapshot))
    is_unknown = not present.forks and present.term.recovery.term > former.recovery.term
    return None if is_unknown else losses.reports(former, present, file)


class Keeper:
    """`on_fault` gets the reason why the disk refuses a copy, and "" after a success."""

    def __init__(
        self, store: Store, host: str, copies: Copies, on_fault: Callable[[str], None] = lambda reason: None
    ) -> None:
        self.on_copy: Callable[[Copy], None] = lambda copy: None
        self._store = store
        self._host = host
        self._copies = copies
        self._on_fault = on_fault
        self._last: Origin | None = None

    async def run(self) -> None:
        """Run until cancelled."""
        async for retry in Retry(first_s=1.0, last_s=5.0):
            try:
                await self.protect_former()
                while True:
                    revision, records = await self.write_copy()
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

    async def protect_former(self) -> list[Problem]:
        """Apply rule 1 to the copy on disk, and return its lost changes. Raises StoreError, OSError."""
        await self._store.get([keys.ROOT])  # An outage must not cost a reading of the file for each attempt.
        self._last, copies = None, self._copies
        try:
            former, file = await asyncio.to_thread(standby.read, copies.current), copies.aside(copies.current)
        except (FileNotFoundError, StoreError):
            return []
        except NewerFormat:
            copies.set_aside()
            return []
        comparison, lost = await standby.compare(self._store, former), None
        if not comparison.is_same:
            lost = await asyncio.to_thread(_losses, former, await self._store.snapshot(keys.ROOT), file)
            try:
                await losses.report(self._store, lost or {})
            except StoreDenied:  # A confined host only reports that it has a newer copy.
                copies.keep_as_newer()
                return list((lost or {}).values())
        if comparison.lacks_changes and lost is None:
            copies.keep_as_newer()
        elif comparison.is_same:
            self._last = former.origin
        else:
            copies.set_aside()
        return list((lost or {}).values())

    async def write_copy(self) -> tuple[Revision, int]:
        """Write a copy, and return its revision and the number of records. Raises StoreError, OSError."""
        marked = await self._store.commit([], [Put(keys.standby(self._host), b"")])
        assert isinstance(marked, Committed)
        snapshot, now = await self._store.snapshot(keys.ROOT), time.time()
        origin = Origin(self._host, now, snapshot.revision, marked.revision)
        copy, policy = await asyncio.to_thread(dated_copy, snapshot, origin, self._last)
        await to_its_end(lambda: self._copies.write(standby.encode(copy), now))
        self._last = copy.origin
        self.on_copy(copy)
        with suppress(StoreDenied):  # Managers keep copies, too.
            await losses.end_repeated(self._store, copy.membership, policy)
        return snapshot.revision, len(snapshot.items)

    async def _until_changed(self, revision: Revision) -> None:
        with suppress(Compacted):
            async with aclosing(self._store.watch(keys.ROOT, revision)) as batches:
                async for batch in batches:
                    if any(standby.is_copied(change.key) for change in batch.changes):
                        return
