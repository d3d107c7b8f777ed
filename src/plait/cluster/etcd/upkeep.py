"""Each manager keeps its own etcd below its quota, reports it if that fails, and records its version.

etcd compacts its history after an hour, but never shrinks its file, and never ends an alarm.
"""

import asyncio
import random
import shutil
from contextlib import suppress

import structlog

from plait.cluster.etcd import etcd
from plait.cluster.files import Files
from plait.model.codec import encode
from plait.model.entities import ProblemReport
from plait.model.health import fault_kinds
from plait.runtime.tasks import closed_after
from plait.store import keys
from plait.store.api import LeaseId, LeaseLost, Put, Store, StoreError
from plait.store.etcd.admin import EtcdAdmin
from plait.store.etcd.client import Tls
from plait.store.etcd.condition import CROWDED, NEARLY_FULL, Database

log = structlog.get_logger("plait.manager")

CHECK_EVERY_S = 60.0
_REPORT_TTL_S = 4 * CHECK_EVERY_S
WASTED_BYTES = 100 << 20


async def run(files: Files, store: Store) -> None:
    """Run until cancelled."""
    shrunk_bytes, report = 0, SpaceReport(files, store)
    while True:
        try:
            async with etcd.administration(files, etcd.endpoint(files)) as admin:
                folder = next(folder for folder in etcd.data(files).parents if folder.exists())
                shrunk_bytes = await tidy(admin, shrunk_bytes, free_bytes=shutil.disk_usage(folder).free)
                await report.update(await admin.database())
                await _record_version(store, keys.etcd_version(files.read().host), await admin.version())
        except StoreError as error:  # `plait status` reports an etcd that fails.
            log.debug("etcd can't be maintained now", reason=str(error))
        # The pauses differ, so that managers seldom block their members at the same time.
        await asyncio.sleep(CHECK_EVERY_S * random.uniform(0.5, 1.5))


async def tidy(admin: EtcdAdmin, shrunk_bytes: int, *, free_bytes: int) -> int:
    """Shrink the database if that is due, and return its size after the last shrinking. Raises StoreError."""
    database = await admin.database()
    # Defragmentation writes a second file.
    if _is_due(database, shrunk_bytes) and free_bytes > database.in_use_bytes:
        await admin.shrink()
        before, database = database, await admin.database()
        shrunk_bytes = database.size_bytes
        log.info("shrank etcd's database", from_bytes=before.size_bytes, to_bytes=shrunk_bytes)
    if database.size_bytes < NEARLY_FULL * database.quota_bytes:
        await admin.allow_writes()
    return shrunk_bytes


def _is_due(database: Database, shrunk_bytes: int) -> bool:
    """Whether most of the file is free, or it nears its quota and has grown since the last attempt."""
    size, used = database.size_bytes, database.in_use_bytes
    is_large = 0 < CROWDED * database.quota_bytes < size
    return size - used > max(used, WASTED_BYTES) or (is_large and size > 1.1 * min(shrunk_bytes, used))


class SpaceReport:
    """The report of a nearly full database, where etcd shows its size only to administrators, as 3.5.30 does.

    The report keeps one lease, because a full etcd grants no other.
    """

    def __init__(self, files: Files, store: Store) -> None:
        self._files = files
        self._store = store
        self._lease: LeaseId | None = None

    async def update(self, database: Database) -> None:
        """Write, renew or remove the report of this manager's database. Raises StoreError."""
        is_due = database.problem is not None and not await self._hosts_see_the_size()
        try:
            if is_due:
                await self._write(database)
            elif self._lease is not None:
                await self._store.revoke(self._lease)
                self._lease = None
        except LeaseLost:
            self._lease = None  # The next round takes another.

    async def _write(self, database: Database) -> None:
        if self._lease is None:
            self._lease = await self._store.grant(_REPORT_TTL_S)
        await self._store.keep_alive(self._lease)
        host = self._files.read().host
        fault = fault_kinds.ETCD_NEARLY_FULL(size=database.size_bytes >> 20, quota=database.quota_bytes >> 20)
        report = encode(ProblemReport(reporter="manager", problems=(fault.of("etcd", host),)))
        await self._store.commit([], [Put(keys.problems(f"etcd/{host}"), report, self._lease)])

    async def _hosts_see_the_size(self) -> bool:
        """Return whether `plait status` can ask etcd itself, and so needs no report."""
        files = self._files
        tls = Tls(files.authorities, files.host.certificate, files.host.key)
        with suppress(StoreError):
            async with closed_after(EtcdAdmin([etcd.endpoint(files)], tls)) as as_host:
                return bool(await as_host.version())
        return False


async def _record_version(store: Store, key: str, version: str) -> None:
    item = (await store.get([key])).items.get(key)
    if item is None or item.value != version.encode():
        await store.commit([], [Put(key, version.encode())])
