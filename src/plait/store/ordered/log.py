"""A list in a database, as a driver provides it."""

from collections.abc import AsyncIterator
from typing import Protocol, runtime_checkable

from plait.store.api import LeaseId

MAX_ENTRY_BYTES = 1_045_000
"""Below the 1 MiB that ZooKeeper and NATS take by default."""


class Log(Protocol):
    """One connection to a list whose positions count from 1, without gaps, and are never used twice.

    A call raises StoreError if the server refuses it. StoreUnavailable and all other exceptions end the
    connection. Calls run concurrently; the caller bounds their time.
    """

    name: str
    """The beginning of each message, as "nats 10.0.0.1:4222"."""

    async def append(self, entry: bytes) -> None:
        """Store `entry` durably at the end, at most once."""
        ...

    def entries(self) -> AsyncIterator[tuple[int, bytes]]:
        """Yield all entries with their positions, from the oldest that is kept, and wait for further ones."""
        ...

    async def last(self) -> int:
        """Return a position no earlier than that of any `append` that has returned; 0 for a new list."""
        ...

    async def trim(self, up_to: int) -> None:
        """Remove the entries up to and including this position, the oldest first."""
        ...

    async def problems(self) -> list[str]:
        """As `Store.problems`."""
        ...

    async def close(self) -> None:
        """Close the connection; may be called twice."""
        ...


@runtime_checkable
class Pulses(Protocol):
    """Optional calls of a `Log`: a number for each lease, stored beside the list, that wakes no client.

    Without them every client receives each renewal of a lease.
    """

    async def write_pulse(self, lease: LeaseId, pulse: int) -> None:
        """Replace the lease's pulse. After a refusal this connection renews leases in the list."""
        ...

    async def read_pulse(self, lease: LeaseId) -> int:
        """Return the lease's pulse, no older than at the last call of `Log.last`; 0 without one."""
        ...

    async def remove_pulse(self, lease: LeaseId) -> None:
        """Remove the lease's pulse, if there is one."""
        ...
