"""Asks the store whether an address has an owner, before an endpoint learns it (`learning.py`).

A view lacks the stopped ports of other hosts, but the store has the claims of their addresses and MACs.

Rule 1: an address is learned only after the store has answered.
Rule 2: while the store is unavailable, it is learned at once, so that a firewall's failover works. It is
checked when the store returns.
"""

import asyncio
from collections.abc import Callable, Iterable
from time import monotonic
from typing import NamedTuple

from plait.agent.part import Part
from plait.intent.commit import spares
from plait.model.entities import Port, Subnet
from plait.model.routing.topology import span
from plait.runtime.retry import Retry
from plait.runtime.tasks import wait_at_most
from plait.store import keys
from plait.store.api import Reader, StoreError
from plait.store.reads import read_all

READ_TIMEOUT_S = 1.0
REFUSED_S = 30.0
"""How long a refusal is remembered, so that an endpoint which goes on using the address costs few reads."""


class Candidate(NamedTuple):
    """An address that the endpoint at `port` (an id) uses at a MAC."""

    port: str
    address: str
    mac: str


class AddressOwners(Part):
    """Calls `on_free` or `on_taken` for each candidate; after an outage it may call both, in this order."""

    def __init__(
        self, store: Reader, *, on_free: Callable[[Candidate], None], on_taken: Callable[[Candidate], None]
    ) -> None:
        self._store = store
        self._on_free = on_free
        self._on_taken = on_taken
        self._claims: dict[Candidate, list[str]] = {}
        self._waiting: set[Candidate] = set()
        self._refused_until: dict[Candidate, float] = {}
        self._wake = asyncio.Event()

    def is_refused(self, candidate: Candidate) -> bool:
        """Whether the store has just shown another owner."""
        return self._refused_until.get(candidate, 0) > monotonic()

    def is_waiting(self, candidate: Candidate) -> bool:
        """Whether a candidate has had no call yet."""
        return candidate in self._waiting

    def ask(self, candidate: Candidate, port: Port, subnets: Iterable[Subnet]) -> None:
        """Check a candidate of a port in a network with these subnets."""
        around = (subnet for subnet in subnets if span(subnet.prefix).covers(span(candidate.address)))
        claims = [keys.address(subnet.id, candidate.address) for subnet in around]
        self._claims[candidate] = [*claims, keys.mac(port.network, candidate.mac)]
        self._waiting.add(candidate)
        self._wake.set()

    async def run(self) -> None:
        """Run for ever."""
        retry = Retry()
        while True:
            self._wake.clear()
            try:
                await self._check(dict(self._claims))
                retry.succeeded()
                await self._wake.wait()
            except (StoreError, TimeoutError):
                for candidate in list(self._waiting):
                    self._release(candidate)
                await wait_at_most(self._wake, retry.next_delay_s())

    async def _check(self, claims: dict[Candidate, list[str]]) -> None:
        async with asyncio.timeout(READ_TIMEOUT_S):
            items = await read_all(self._store, {key for own in claims.values() for key in own})
        now = monotonic()
        self._refused_until = {
            refused: until for refused, until in self._refused_until.items() if until > now
        }
        for candidate, own in claims.items():
            del self._claims[candidate]
            owners = {items[key].value for key in own if key in items} - {candidate.port.encode()}
            # A spare address is only set aside for a host's next container.
            if all(map(spares.holder, owners)):
                self._release(candidate)
            else:
                self._waiting.discard(candidate)
                self._refused_until[candidate] = now + REFUSED_S
                self._on_taken(candidate)

    def _release(self, candidate: Candidate) -> None:
        if candidate in self._waiting:
            self._waiting.remove(candidate)
            self._on_free(candidate)
