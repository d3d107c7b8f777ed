"""Each manager keeps its own etcd below its quota, and records its version.

etcd compacts its history after an hour, but never shrinks its file, and never ends an alarm.
"""

import asyncio
import random
import shutil

import structlog

from plait.cluster import etcd, options
from plait.cluster.files import Files
from plait.store import keys
from plait.store.api import Put, Store, StoreError
from plait.store.etcd.admin import EtcdAdmin
from plait.store.etcd.condition import CROWDED, NEARLY_FULL, Database

log = structlog.get_logger("plait.manager")

CHECK_EVERY_S = 60.0
WASTED_BYTES = 100 << 20


async def run(files: Files, store: Store) -> None:
    """Run until cancelled."""
    shrunk_bytes = 0
    while True:
        try:
            async with etcd.administration(files, etcd.endpoint(files)) as admin:
                folder = next(folder for folder in etcd.data(files).parents if folder.exists())
                shrunk_bytes = await tidy(admin, shrunk_bytes, free_bytes=shutil.disk_usage(folder).free)
                await _record_version(
                    store, keys.etcd_version(options.read(files)["host"]), await admin.version()
                )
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


async def _record_version(store: Store, key: str, version: str) -> None:
    item = (await store.get([key])).items.get(key)
    if item is None or item.value != version.encode():
        await store.commit([], [Put(key, version.encode())])
