"""Spare addresses, which hosts claim in advance so that their containers start without the store.

    alloc/ip/<subnet>/<address>       "spare/<host>", an ordinary claim that every version respects
    spare/<host>/<subnet>/<address>   the network's id, or empty once another client has recalled the address

Only its host knows whether a container has a spare address by now. So a client that needs the address recalls
it, and waits until the host has returned it. Only the deletion of the host or the subnet takes one away.
"""

from collections.abc import Iterable, Sequence

from plait.runtime.retry import Retry
from plait.store import keys
from plait.store.api import ABSENT, Delete, KeyAt, Put, Store
from plait.store.reads import Items, portions, read_all

RECALLED = b""
RECALL_TIMEOUT_S = 5.0
_OWNER = b"spare/"
_TOGETHER = 50
ENDED = "_ended"
"""No host has this name. Its spare addresses are those of ended services (`kept_addresses.py`)."""
ENDED_OWNER = _OWNER + ENDED.encode()


def owner(host: str) -> bytes:
    """Return the value of a host's claims of spare addresses."""
    return _OWNER + host.encode()


def holder(claim_value: bytes) -> str | None:
    """Return the host that has a claim as a spare address; None for any other claim."""
    return claim_value.removeprefix(_OWNER).decode() if claim_value.startswith(_OWNER) else None


def spare_key(host: str, claim: str) -> str:
    """Return the key under which a host lists the address of a claim."""
    return keys.spare.prefix(host) + claim.removeprefix(keys.ADDRESSES)


def claim_key(spare: str) -> str:
    """Return the claim that belongs to a key below `keys.SPARES`."""
    return keys.ADDRESSES + spare.removeprefix(keys.SPARES).partition("/")[2]


def spares_among(claims: Items) -> dict[str, str]:
    """Return the keys of those claims that are spare addresses, each with its `spare_key`."""
    return {key: spare_key(host, key) for key, item in claims.items() if (host := holder(item.value))}


async def claim(store: Store, host: str, network: str, claims: Sequence[str]) -> None:
    """Try to make the free ones of these addresses (keys of claims) in a network a host's spare addresses."""
    for portion in portions(claims, _TOGETHER):
        taken = (await store.get(portion)).items
        if free := [key for key in portion if key not in taken]:
            listed = (Put(spare_key(host, key), network.encode()) for key in free)
            await store.commit(
                [KeyAt(key, ABSENT) for key in free], [*(Put(key, owner(host)) for key in free), *listed]
            )


async def recall(store: Store, claims: Iterable[str]) -> bool:
    """Ask hosts for these spare addresses. Return whether all were returned or put to use in time."""
    import asyncio  # Listings import this module, and start faster without it.

    clock = asyncio.get_running_loop().time
    found = await read_all(store, claims)
    spares = spares_among(found)
    await release(store, [spares.pop(claim) for claim in list(spares) if found[claim].value == ENDED_OWNER])
    for claim, spare in spares.items():
        await store.commit([KeyAt(claim, found[claim].revision)], [Put(spare, RECALLED)])
    deadline, retry = clock() + RECALL_TIMEOUT_S, Retry(first_s=0.01, last_s=0.2)
    while any(found[key] == item for key, item in (await read_all(store, spares)).items()):
        if clock() > deadline:
            return False
        await retry.pause()
    return True


async def release(store: Store, spares: Iterable[str]) -> None:
    """Free the addresses of these keys below `keys.SPARES`, except those that a port has by now."""
    for portion in portions(list(spares), _TOGETHER):
        while found := (await store.get([*portion, *map(claim_key, portion)])).items:
            claims = [claim for claim, spare in spares_among(found).items() if spare in portion]
            if not (removed := [*claims, *(key for key in portion if key in found)]):
                break
            await store.commit([KeyAt(key, found[key].revision) for key in removed], [*map(Delete, removed)])
