"""Each manager removes expired join tokens, which would stay in the store and in every standby copy."""

import asyncio
import time
from contextlib import suppress

from plait.model.checks import Invalid
from plait.model.cluster.membership import StoredJoinToken
from plait.model.codec import decode
from plait.store import keys
from plait.store.api import Delete, KeyAt, Store, StoreError
from plait.store.frozen import UnlessFrozen

EVERY_S = 600.0


async def run(store: Store) -> None:
    """Run until cancelled."""
    while True:
        with suppress(StoreError):  # `plait status` reports a store that fails.
            await remove_expired(UnlessFrozen(store), time.time())
        await asyncio.sleep(EVERY_S)


async def remove_expired(store: Store, now: float) -> None:
    """Raises StoreError."""
    for key, item in (await store.snapshot(keys.PERMITS)).items.items():
        with suppress(Invalid):  # An unreadable token admits no host, and `--withdraw` removes it.
            if decode(StoredJoinToken, item.value).expires_at < now:
                await store.commit([KeyAt(key, item.revision)], [Delete(key)])
