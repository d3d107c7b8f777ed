"""A client's lease: granted, renewed several times within its TTL, and revoked."""

import asyncio
from contextlib import suppress
from typing import Self

from plait.store.api import LeaseId, Store, StoreError


class LeaseKeeper:
    """Holds one lease of `ttl_s` at a time, and renews it `renewals` times within that time.

    With four renewals, a lease of 8 s outlasts a stall of 6 s. A lost lease is held until `forget` or
    `grant`, so that its owner notices the loss at each use. `async with` grants a lease and releases it.
    An owner that opens its store again replaces `store`.
    """

    def __init__(self, store: Store, ttl_s: float, *, renewals: int = 4) -> None:
        self.interval_s = ttl_s / renewals
        self.store = store
        self._ttl_s = ttl_s
        self._id: LeaseId | None = None
        self._renewed_at = 0.0

    @property
    def is_held(self) -> bool:
        return self._id is not None

    @property
    def id(self) -> LeaseId:
        assert self._id is not None, "no lease was granted"
        return self._id

    @property
    def due_in_s(self) -> float:
        """The time until the next renewal."""
        return self._renewed_at + self.interval_s - _now()

    async def grant(self) -> LeaseId:
        """Return a new lease; the former one is left to expire. Raises StoreError."""
        self._id = await self.store.grant(self._ttl_s)
        self._renewed_at = _now()
        return self._id

    async def ensure(self) -> LeaseId:
        """Return the lease that is held, or else a new one. Raises StoreError."""
        if self._id is None:
            granted = await self.store.grant(self._ttl_s)
            if self._id is None:  # Another task may have been faster.
                self._id, self._renewed_at = granted, _now()
        return self.id

    def forget(self) -> None:
        """Drop a lease that was lost."""
        self._id = None

    async def renew(self) -> None:
        """Renew the lease, if one is held. Raises LeaseLost, StoreError."""
        if self._id is not None:
            await self.store.keep_alive(self._id)
            self._renewed_at = _now()

    async def renew_if_due(self) -> None:
        """Renew the lease once in each interval, for an owner that proves its progress by calling this."""
        if self.due_in_s <= 0:
            await self.renew()

    async def keep(self) -> None:
        """Renew the lease after each interval, until that fails. Raises LeaseLost, StoreError."""
        while True:
            await asyncio.sleep(self.interval_s)
            await self.renew()

    async def release(self, within_s: float | None = None) -> None:
        """Revoke the lease, if one is held. If the store does not answer, the lease expires by itself."""
        if self._id is not None:
            with suppress(StoreError, TimeoutError):
                async with asyncio.timeout(within_s):
                    await self.store.revoke(self._id)

    async def __aenter__(self) -> Self:
        await self.grant()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.release()


def _now() -> float:
    return asyncio.get_running_loop().time()
