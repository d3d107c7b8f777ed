"""A host that refuses its store (`known_store.py`) records that there, and waits until it is accepted.

Rule 1: the host writes one record of its own, under a lease, which no agent reads. It writes nothing where
nothing was ever written: only a command creates a store for a host that knows another one.
Rule 2: a store that lost writes of this host gets a new identity. Hosts that can't detect the loss themselves
would continue with that store, and remove their flows to this host.

The record of `plait store accept` holds the store's identity, so it applies only to that store. An
agent creates a store only if its state cache has no network, so the agent and the first command may start in
any order.
"""

from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from uuid import uuid4

import structlog

from plait.agent.feeds.known_store import KnownStore
from plait.agent.part import Part
from plait.model.cluster.copy_age import CopyAge
from plait.model.codec import encode
from plait.model.entities import Port
from plait.runtime.retry import Retry
from plait.store import keys
from plait.store.api import KeyAt, LeaseLost, Put, Snapshot, Store, StoreError
from plait.store.identity import HeldHost, StoreDifference, StoreIdentity, identity_in
from plait.store.lease import LeaseKeeper
from plait.store.reads import read_all

log = structlog.get_logger("plait.store")

CHECK_EVERY_S = 2.0
"""How soon an agent continues after its store was accepted, or has returned."""
LEASE_TTL_S = 15.0


class StoreAcceptance(Part):
    """Waits until `known` is closed, then polls the store until it may be followed.

    `ports` are this host's ports in the view; `restart` starts the agent again.
    """

    def __init__(
        self,
        known: KnownStore,
        host: str,
        *,
        open_store: Callable[[], Store],
        ports: Callable[[], Collection[Port]],
        restart: Callable[[], None],
        check_every_s: float = CHECK_EVERY_S,
    ) -> None:
        self.copy_age: Callable[[Store], Awaitable[CopyAge | None]] | None = None
        """Compares this host's standby copy with the refused store."""
        self._known = known
        self._host = host
        self._open_store = open_store
        self._ports = ports
        self._restart = restart
        self._check_every_s = check_every_s
        self._lease: LeaseKeeper | None = None
        self._declared: HeldHost | None = None
        self._rollback: StoreDifference | None = None

    async def run(self) -> None:
        """Run until the agent has to start again."""
        await self._known.closed.wait()
        different = self._known.difference
        self._rollback = different if different is not None and different.is_rollback else None
        # A server that was replaced sends no event.
        async for _ in Retry(first_s=self._check_every_s, last_s=self._check_every_s):
            if await self._may_follow():
                break
        log.info("store is recognized or accepted, restarting the agent")
        self._restart()

    async def _may_follow(self) -> bool:
        # Open the store again: its file may have been replaced by another one.
        store = self._open_store()
        lease = self._lease = self._lease or LeaseKeeper(store, LEASE_TTL_S)
        lease.store = store
        try:
            snapshot, different = await self._known.examine(store)
            # Other clients may by now have written as many revisions as were lost.
            different = self._rollback or different
            if different is None:
                await lease.release()
                return True
            self._known.keep_closed(different)
            if snapshot.revision:
                await self._record_refusal(store, lease, snapshot, different)
            self._rollback = None
        except StoreError as error:
            log.debug("the store can't be looked at, trying again", reason=str(error))
        finally:
            await store.close()
        return False

    @property
    def _known_id(self) -> str | None:
        return None if self._known.known is None else self._known.known.id

    async def _record_refusal(
        self, store: Store, lease: LeaseKeeper, found: Snapshot, different: StoreDifference
    ) -> None:
        identity = identity_in(found)
        if different.is_rollback and identity is not None and identity.id == self._known_id:
            renamed = StoreIdentity(id=str(uuid4()), restored=identity.id)
            unchanged = KeyAt(keys.STORE_IDENTITY, found.items[keys.STORE_IDENTITY].revision)
            await store.commit([unchanged], [Put(keys.STORE_IDENTITY, encode(renamed))])
        prefix = keys.bound.prefix(self._host)
        there = (await store.snapshot(prefix)).items
        lost = [port for port in self._ports() if prefix + port.id not in there]
        held = HeldHost(
            host=self._host,
            reason=different.reason,
            ports=len(lost),
            doubled=await _conflicting_addresses(store, lost),
            is_by_seal=different.is_seal,
            copy=await self.copy_age(store) if self.copy_age else None,
        )
        if held == self._declared:
            with suppress(LeaseLost):
                await lease.renew()
                return
        self._declared = None
        await store.commit([], [Put(keys.held(self._host), encode(held), await lease.grant())])
        self._declared = held


async def _conflicting_addresses(store: Store, ports: Collection[Port]) -> tuple[str, ...]:
    """Return the addresses of `ports` whose claims in the store belong to other ports."""
    used = {
        keys.address(fixed.subnet, fixed.address): (port, fixed) for port in ports for fixed in port.addresses
    }
    doubled = []
    for claim, owner in (await read_all(store, sorted(used))).items():
        port, fixed = used[claim]
        if owner.value != port.id.encode():
            doubled.append(f"{fixed.address} of port {port.name!r}")
    return tuple(sorted(doubled))
