"""Leader election: one process of all servers runs the audits and duties; another takes over when it ends."""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from contextlib import aclosing

from plait.retry import Retry
from plait.store import keys
from plait.store.api import ABSENT, Committed, KeyAt, LeaseLost, Put, Store, StoreError
from plait.store.follow import Changes, Full, Unavailable, follow
from plait.store.lease import LeaseKeeper

log = logging.getLogger(__name__)

TTL_S = 5.0
"""How long there is no leader after the leader was killed."""


class Election:
    """Takes part in the election for `work`. Also tracks whether the store is reachable."""

    def __init__(self, store: Store, work: str) -> None:
        self._store = store
        self._key = keys.elected(work)
        self._lease = LeaseKeeper(store, TTL_S)
        self.is_store_away = False

    async def run(self, work: Callable[[], Coroutine[None, None, None]]) -> None:
        """Run `work`, which never ends, whenever this process is elected; for ever."""
        while True:
            await self._win()
            log.info("this process compares Neutron with Plait for all servers")
            try:
                async with asyncio.TaskGroup() as group:
                    group.create_task(self._keep())
                    group.create_task(work())
            except* LeaseLost:
                log.info("the store was away for too long: another process may be elected")
            finally:
                await self._lease.release(within_s=1.0)

    async def _win(self) -> None:
        retry = Retry()
        while True:
            await self._until_vacant()
            try:
                lease = await self._lease.grant()
                claim = await self._store.commit([KeyAt(self._key, ABSENT)], [Put(self._key, b"", lease)])
                if isinstance(claim, Committed):
                    return
            except StoreError:
                self.is_store_away = True
                await retry.pause()

    async def _until_vacant(self) -> None:
        """Wait until there is no leader. Ends also when the store is closed."""
        async with aclosing(follow(self._store, self._key)) as events:
            async for event in events:
                self.is_store_away = isinstance(event, Unavailable)
                match event:
                    case Full(items=items) if self._key not in items:
                        return
                    case Changes(changes=changes) if changes[-1].value is None:
                        return

    async def _keep(self) -> None:
        """Renew the lease for ever. Raises LeaseLost."""
        while True:
            try:
                await self._lease.renew()
                self.is_store_away = False
            except LeaseLost:
                raise
            except StoreError:
                self.is_store_away = True
            await asyncio.sleep(self._lease.interval_s)
