"""Fence unanswered commits, which a paused server of the store may still apply much later.

Such a commit would undo what the agent has written or verified in the meantime.

    no answer --> write the host's epoch, which all its commits compare --> read its records again

Writers continue meanwhile, because a full store would refuse the epoch and still take removals.

Comparing the record itself would not help, because an announcement that finds it unchanged writes nothing.
Limits: a commit stays unfenced if the agent is killed before it writes the epoch, if it is over an hour late,
or if it is a controller's with 120 compares, which has no space for the epoch.
"""

from collections.abc import Callable

import structlog

from plait.agent.feeds.known_store import KnownStore
from plait.agent.part import Part
from plait.retry import Retry
from plait.store import keys
from plait.store.api import Put, StoreError

log = structlog.get_logger("plait.store")

EPOCH_TTL_S = 3600
"""The key expires after this time, so that none is left behind. A still later commit would be applied."""


class LateWrites(Part):
    """`on_fenced` is called when each unanswered commit has been carried out, or never will be."""

    def __init__(self, store: KnownStore, host: str, on_fenced: Callable[[], None]) -> None:
        self._store = store
        self._key = keys.epoch(host)
        self._on_fenced = on_fenced

    async def run(self) -> None:
        """Run for ever."""
        retry = Retry()
        while await self._store.unanswered.wait():
            await retry.pause()
            self._store.unanswered.clear()
            try:
                await self._store.commit([], [Put(self._key, b"", await self._store.grant(EPOCH_TTL_S))])
            except StoreError as error:
                log.debug("late writes can't be fenced yet", reason=str(error))
                self._store.unanswered.set()
            else:
                retry.succeeded()
                self._on_fenced()
