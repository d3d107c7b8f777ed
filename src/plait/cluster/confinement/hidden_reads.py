"""A member's store, which asks a manager for the records that etcd hides from a confined host.

etcd refuses a whole request that touches a hidden range, although the host needs some records there, such as
the routes of its own sites. `disclosure.py` chooses these. Every command has this store, so the module has
few imports.

Rule 1: a read of more than a hidden range stays refused. A dump or an export would lack records unnoticed.
Rule 2: a watch that etcd refuses ends with `Compacted` after a pause, so that its reader reads again.
"""

import asyncio
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing

from plait.cluster.etcd.key_ranges import HIDDEN, PARTLY_HIDDEN, spans_hidden
from plait.intent.errors import NotGranted
from plait.store.api import Batch, Compacted, Revision, Snapshot, Store, StoreDenied, StoreUnavailable

COMMAND_PAUSE_S, AGENT_PAUSE_S = 1.0, 10.0
"""Only commands watch the whole store, while they wait. An agent watches its guests' metadata."""


class HiddenReads:
    """The store contract, for the `store` at `url`. A read also raises NotGranted."""

    def __init__(self, url: str, store: Store) -> None:
        self._url, self._store = url, store
        self.commit, self.first, self.close, self.problems = (
            store.commit,
            store.first,
            store.close,
            store.problems,
        )
        self.grant, self.keep_alive, self.revoke = store.grant, store.keep_alive, store.revoke

    async def snapshot(self, prefix: str) -> Snapshot:
        try:
            return await self._store.snapshot(prefix)
        except StoreDenied as denial:
            return (await self._from_manager(denial, [prefix], ()))[0]

    async def snapshots(self, prefixes: Sequence[str]) -> list[Snapshot]:
        try:
            return await self._store.snapshots(prefixes)
        except StoreDenied as denial:
            return await self._from_manager(denial, prefixes, ())

    async def get(self, keys: Sequence[str]) -> Snapshot:
        try:
            return await self._store.get(keys)
        except StoreDenied as denial:
            return (await self._from_manager(denial, (), keys))[0]

    async def watch(self, prefix: str, after: Revision) -> AsyncGenerator[Batch, None]:
        try:
            async with aclosing(self._store.watch(prefix, after)) as batches:
                async for batch in batches:
                    yield batch
        except StoreDenied:
            if not (spans_hidden(prefix) or prefix.startswith(PARTLY_HIDDEN)):
                raise
            await asyncio.sleep(COMMAND_PAUSE_S if spans_hidden(prefix) else AGENT_PAUSE_S)
            raise Compacted("a confined host can't watch these keys") from None

    async def _from_manager(
        self, denial: StoreDenied, prefixes: Sequence[str], keys: Sequence[str]
    ) -> list[Snapshot]:
        is_hidden = any(map(spans_hidden, prefixes)) or any(
            key.startswith(HIDDEN) for key in (*prefixes, *keys)
        )
        if not is_hidden or (snapshots := await _ask_manager(self._url, prefixes, keys)) is None:
            raise denial
        return snapshots


async def _ask_manager(url: str, prefixes: Sequence[str], keys: Sequence[str]) -> list[Snapshot] | None:
    """As `disclosure.disclosed`; None unless this host is a confined member of that store's cluster."""
    from plait.cluster.admission import join_protocol, joining
    from plait.cluster.files import of_store

    if (files := of_store(url)) is None:
        return None
    question = join_protocol.AskToRead(tuple(prefixes), tuple(keys))
    try:
        answer = await joining.ask_any(files, question, join_protocol.Records)
    except (join_protocol.NoAnswer, OSError) as error:
        raise StoreUnavailable(f"a confined host reads these keys through a manager, but {error}") from None
    except join_protocol.NotAdmitted:
        return None
    if answer.refusal is not None:
        raise NotGranted(*answer.refusal)
    return answer.snapshots
