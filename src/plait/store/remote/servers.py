"""The search for a server that takes a connection: the primary, the leader, or any member."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from typing import Generic, Protocol, TypeVar

from plait.store.api import StoreError, StoreUnavailable
from plait.store.remote.connection import is_refusal, reason_of
from plait.store.url import Address

T = TypeVar("T")

DIAL_TIMEOUT_S = 4.0
WRONG_LOGIN = "correct the user and the password of the store's URL"


class Openable(Protocol):
    """A connection whose `close` also frees what a failed `open` has left."""

    async def open(self) -> None: ...

    async def close(self) -> None: ...


C = TypeVar("C", bound=Openable)


async def opened(connection: C) -> C:
    """Open `connection`; close it if that fails or is cancelled."""
    try:
        await connection.open()
    except BaseException:
        await connection.close()
        raise
    return connection


class Servers(Generic[T]):
    """The servers of one database of the `kind`. `connect` raises for a server that does not serve."""

    def __init__(
        self, kind: str, addresses: Iterable[Address], connect: Callable[[Address], Awaitable[T]]
    ) -> None:
        self._kind = kind
        self._addresses = deque(addresses)
        self._connect = connect

    async def dial(self) -> T:
        """Try each server once, that of the previous connection last.

        Raises StoreError if one of them refused, else StoreUnavailable with the reason of each.
        """
        errors: dict[Address, Exception] = {}
        for address in list(self._addresses):
            self._addresses.rotate(-1)
            try:
                async with asyncio.timeout(DIAL_TIMEOUT_S):
                    return await self._connect(address)
            except Exception as error:  # Each client library has exceptions of its own.
                errors[address] = error
        for address, failure in errors.items():
            if is_refusal(failure):
                raise StoreError(f"{self._kind} {address}: {failure}") from failure
        reasons = "; ".join(f"{address}: {reason_of(errors[address])}" for address in sorted(errors))
        raise StoreUnavailable(
            f"{self._kind} {reasons}", "check the servers, and the store's URL and TLS files"
        )


async def unreachable(addresses: Iterable[Address]) -> list[str]:
    """Return a problem for each server that takes no TCP connection."""

    async def probe(address: Address) -> str | None:
        try:
            async with asyncio.timeout(DIAL_TIMEOUT_S / 2):
                _, writer = await asyncio.open_connection(*address)
        except OSError:
            return f"server {address} can't be reached: start it, or remove it from the store's URL"
        writer.close()
        return None

    return [problem for problem in await asyncio.gather(*map(probe, addresses)) if problem]
