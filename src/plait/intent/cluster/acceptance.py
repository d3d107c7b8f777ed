"""Hosts that last followed another store, and making them accept this one.

Such a host keeps its flows until an operator accepts this store for it. Then its agent removes the flows of
ports that the store does not have.
"""

from collections.abc import Collection
from uuid import uuid4

from plait.intent.commit.transactions import Failed, Plan, carry_out
from plait.intent.errors import NotFound, some
from plait.model.codec import encode
from plait.store import keys, screened
from plait.store.api import Put, Store, Write
from plait.store.identity import HeldHost, StoreIdentity, identity_in
from plait.store.reads import as_read, readable


async def held_hosts(store: Store) -> list[HeldHost]:
    """Return the hosts that run and do not follow this store, by name."""
    found = await screened.below(store, keys.HELD)
    return sorted(readable(HeldHost, found), key=lambda held: held.host)


async def waiting_hosts(store: Store, named: Collection[str] = ()) -> list[str]:
    """Return the hosts that do not follow this store, or are down and may refuse it when they return.

    With `named`, return these. Raises NotFound if one of them does not wait.
    """
    held = {each.host for each in await held_hosts(store)}
    known, alive = await store.snapshots([keys.INVENTORY, keys.HOSTS])
    away = {key.removeprefix(keys.INVENTORY) for key in known.items} - {
        key.removeprefix(keys.HOSTS) for key in alive.items
    }
    waiting = sorted(held | away)
    for host in named:
        if host not in waiting:
            others = f"{some('host', waiting)} do" if waiting else "none does"
            raise NotFound(f"host {host!r} does not wait for this store", others)
    return sorted(set(named)) or waiting


async def accept(store: Store, hosts: Collection[str]) -> None:
    """Have `hosts` follow this store, whichever they know; a host that is down does so when it returns."""

    async def make(failed: Failed) -> Plan[None]:
        found = await store.get([keys.STORE_IDENTITY])
        identity = identity_in(found) or StoreIdentity(id=str(uuid4()))
        writes: list[Write] = [Put(keys.accepted(host), identity.id.encode()) for host in hosts]
        if not found.items:
            writes.append(Put(keys.STORE_IDENTITY, encode(identity)))
        return Plan(None, [as_read(found.items, keys.STORE_IDENTITY)], writes)

    await carry_out(store, make, "accepting this store")
