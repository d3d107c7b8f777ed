"""Rotate the keys of gossip without losing a message: each host can always read all others.

    [old] -> all have it -> [old, new] -> all have both -> [new, old] -> all encrypt with new -> [new]

After an interruption, a new rotation first finishes the previous one.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence

from plait.intent.errors import NotFound, Stale
from plait.model import codec
from plait.reach.gossip.key_ring import KeyRing, new_key
from plait.store import keys
from plait.store.api import Conflict, KeyAt, Put, Revision, Store
from plait.store.reads import read_item

Held = Mapping[str, Sequence[str]]
"""The ids of the keys that each living host has, in its order: it encrypts with the first."""


async def ring(store: Store) -> KeyRing:
    """Return the current keys. Raises NotFound while no host gossips."""
    return (await _read(store))[0]


async def rotate(store: Store, until: Callable[[str, Callable[[Held], bool]], Awaitable[None]]) -> KeyRing:
    """Encrypt with a new key from now on, and forget all others.

    `until` waits until a condition is true of the keys that living hosts have; its first argument describes
    the condition.
    """
    first, revision = await _read(store)
    old = first.keys[0]
    await until("all hosts encrypt with the current key", _all_seal_with(first.ids[0]))
    new = new_key()
    both = KeyRing(keys=(old, new))
    revision = await _write(store, both, revision)
    await until("all hosts have the new key", lambda held: all(both.ids[1] in ids for ids in held.values()))
    revision = await _write(store, KeyRing(keys=(new, old)), revision)
    await until("all hosts encrypt with the new key", _all_seal_with(both.ids[1]))
    only = KeyRing(keys=(new,))
    await _write(store, only, revision)
    return only


def _all_seal_with(key: str) -> Callable[[Held], bool]:
    return lambda held: all(key in ids[:1] for ids in held.values())


async def _read(store: Store) -> tuple[KeyRing, Revision]:
    item = await read_item(store, keys.GOSSIP_KEYS)
    if item is None:
        raise NotFound("there are no gossip keys yet", 'the first agent with reach = "gossip" creates them')
    return codec.decode(KeyRing, item.value), item.revision


async def _write(store: Store, ring: KeyRing, revision: Revision) -> Revision:
    outcome = await store.commit(
        [KeyAt(keys.GOSSIP_KEYS, revision)], [Put(keys.GOSSIP_KEYS, codec.encode(ring))]
    )
    if isinstance(outcome, Conflict):
        raise Stale("another command is changing the gossip keys", "wait, and try again")
    return outcome.revision
