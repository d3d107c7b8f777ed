"""The evidence of other hosts for a recovery: which of them run, and how new their copies are.

Gossip has it while no store answers. A store that was restored has it, too, in the records of its held hosts.
"""

from collections.abc import Awaitable, Callable

import msgspec

from plait.intent.cluster.acceptance import held_hosts
from plait.model.cluster.copy_age import CopyAge
from plait.store import keys
from plait.store.api import Store

CALL = "recovery_evidence"


class Evidence(msgspec.Struct, frozen=True):
    """`running`: the hosts whose agents answer. `ages`: those of their standby copies."""

    running: frozenset[str] = frozenset()
    ages: dict[str, CopyAge] = {}


AskGossip = Callable[[], Awaitable[Evidence]]


async def in_store(store: Store) -> Evidence:
    """Raises StoreError."""
    held, healths = await held_hosts(store), await store.snapshot(keys.HEALTH)
    following = (key.removeprefix(keys.HEALTH) for key in healths.items)
    return Evidence(
        running=frozenset(following).union(record.host for record in held),
        ages={record.host: record.copy for record in held if record.copy},
    )
