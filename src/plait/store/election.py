"""Leader election: one of many processes does a work, and another takes over when that one ends."""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import aclosing
from typing import NamedTuple

from plait.runtime.retry import Retry
from plait.runtime.tasks import until_one_ends
from plait.store import keys
from plait.store.api import ABSENT, Committed, KeyAt, LeaseId, LeaseLost, Put, Store, StoreError
from plait.store.follow import Changes, Full, Unavailable, follow
from plait.store.lease import LeaseKeeper

TTL_S = 5.0
"""How long there is no leader after the leader was killed."""


class Term(NamedTuple):
    """One leader's time in office: `fence` holds and `lease` lives until it ends."""

    fence: KeyAt
    lease: LeaseId


class Election:
    """Takes part in the election for `work`. Also tracks whether the store is reachable."""

    def __init__(self, store: Store, work: str) -> None:
        self._store = store
        self._key = keys.elected(work)
        self._lease = LeaseKeeper(store, TTL_S)
        self.is_store_away = False

    async def lead(self, work: Callable[[Term], Coroutine[None, None, None]]) -> None:
        """Wait until this process is elected, run `work`, and resign.

        Raises the errors of `work`, and LeaseLost if the store was unavailable for too long.
        """
        term = await self._win()
        try:
            await until_one_ends(self._keep(), work(term))
        finally:
            await self._lease.release(within_s=1.0)

    async def _win(self) -> Term:
        retry = Retry()
        while True:
            await self._until_vacant()
            try:
                lease = await self._lease.grant()
                claim = await self._store.commit([KeyAt(self._key, ABSENT)], [Put(self._key, b"", lease)])
                if isinstance(claim, Committed):
                    return Term(KeyAt(self._key, claim.revision), lease)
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
