"""Stores that look at each commit of a request: for the audit log, for a member's rights, for If-Match."""

import asyncio
from collections.abc import Sequence

from plait.api.access.audit import Entry
from plait.api.access.edits import edits_of
from plait.api.problems import Changed
from plait.api.rights import check_edit
from plait.api.running.store_proxy import StoreProxy
from plait.intent.lookup.outside import external_networks
from plait.model.numbers import Space
from plait.store.api import Committed, Compare, Conflict, KeyAt, Revision, Store, Write


class Audited(StoreProxy):
    """A store that adds its commits to an entry of the audit log."""

    def __init__(self, store: Store, entry: Entry) -> None:
        super().__init__(store)
        self._entry = entry

    async def commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> Committed | Conflict:
        edits = await edits_of(self._store, compares, writes)
        try:
            outcome = await self._store.commit(compares, writes)
        except BaseException:
            self._entry.commits.append((None, edits))
            raise
        if isinstance(outcome, Committed):
            self._entry.commits.append((outcome.revision, edits))
        return outcome


class Restricted(StoreProxy):
    """A store that raises Forbidden for a commit that a member of `project` may not make."""

    def __init__(self, store: Store, project: str, vnis: Space) -> None:
        super().__init__(store)
        self._project = project
        self._vnis = vnis
        self._external: list[str] | None = None

    async def commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> Committed | Conflict:
        if self._external is None:
            self._external = await external_networks(self._store)
        for edit in await edits_of(self._store, compares, writes):
            check_edit(self._project, edit, external=self._external, vnis=self._vnis)
        return await self._store.commit(compares, writes)


class Versioned(StoreProxy):
    """A store that follows the revision of one record through the commits of a request.

    If the record `is_fenced`, the first commit holds only while it has that revision, and raises Changed
    otherwise. A check before the commit would lose races.
    """

    def __init__(self, store: Store, record: KeyAt, *, is_fenced: bool) -> None:
        super().__init__(store)
        self.revision = record.revision
        self._record = record
        self._is_fenced = is_fenced
        self._first = asyncio.Lock()

    async def commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> Committed | Conflict:
        async with self._first:
            if self._is_fenced:
                outcome = await self._commit([*compares, self._record], writes)
                if isinstance(outcome, Conflict) and self._record in outcome.failed:
                    raise changed_since(f'"{self._record.revision}"')
                self._is_fenced = isinstance(outcome, Conflict) or not writes
                return outcome
        return await self._commit(compares, writes)

    async def _commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> Committed | Conflict:
        outcome = await self._store.commit(compares, writes)
        if isinstance(outcome, Committed) and any(each.key == self._record.key for each in writes):
            self.revision = Revision(max(self.revision, outcome.revision))
        return outcome


def changed_since(tag: str) -> Changed:
    return Changed(f"the object's ETag is not {tag}", "read it again, and send its ETag in If-Match")
