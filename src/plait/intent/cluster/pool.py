"""The pool as the store has it, read apart from writing."""

from collections.abc import Mapping

import msgspec

from plait.model.pool import AgentlessHost, Controller
from plait.store import keys
from plait.store.api import Item, KeyAt, Reader, Snapshot
from plait.store.reads import as_read, below, readable


class Pool(msgspec.Struct, frozen=True):
    """All records of the pool at one revision, by name. `claims`: host -> the controller that drives it."""

    hosts: Mapping[str, AgentlessHost]
    controllers: Mapping[str, Controller]
    claims: Mapping[str, str]
    items: Mapping[str, Item]

    def as_read(self, key: str) -> KeyAt:
        """Return a compare that holds while the key is unchanged."""
        return as_read(self.items, key)


async def read_pool(store: Reader) -> Pool:
    """Raises StoreError."""
    return pool_in(await store.snapshot(keys.POOL))


def pool_in(found: Snapshot) -> Pool:
    """Return the pool without its unreadable records: `plait audit` names those."""
    hosts = readable(AgentlessHost, below(found.items, keys.AGENTLESS))
    controllers = readable(Controller, below(found.items, keys.CONTROLLERS))
    claims = below(found.items, keys.CLAIMS).items()
    return Pool(
        {each.name: each for each in hosts},
        {each.name: each for each in controllers},
        {key.removeprefix(keys.CLAIMS): item.value.decode(errors="replace") for key, item in claims},
        found.items,
    )
