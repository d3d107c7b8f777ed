"""Proxies that lend the server's store to one operation, and look at each of its commits.

They serve the audit log, a member's rights, and If-Match (RFC 9110, 13.1.1). The ETag of an object is the
revision of its main record.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeVar

from plait.api.access.audit import AuditEntry, edits_of
from plait.api.problems import Changed
from plait.api.rights import check_edit
from plait.intent import Intent, NotFound
from plait.intent.lookup import listing
from plait.intent.lookup.names import record_key
from plait.intent.lookup.outside import external_networks
from plait.model.numbers import Space
from plait.store import keys
from plait.store.api import (
    ABSENT,
    Batch,
    Committed,
    Compare,
    Conflict,
    KeyAt,
    Revision,
    Store,
    Write,
)

R = TypeVar("R")


class StoreProxy:
    """A store that passes each call on to another one, which stays open. Subclasses change some calls."""

    def __init__(self, store: Store) -> None:
        self._store = store

    def __getattr__(self, name: str) -> Any:
        return getattr(self._store, name)

    async def close(self) -> None:
        pass


class CrossThreadStore(StoreProxy):
    """A store for the event loop of another thread: each call runs in the loop that created it."""

    def __init__(self, store: Store) -> None:
        super().__init__(store)
        self._loop = asyncio.get_running_loop()

    def __getattr__(self, name: str) -> Any:
        return partial(self._call, getattr(self._store, name))

    async def _call(self, method: Callable[..., Awaitable[R]], *arguments: Any) -> R:
        async def call() -> R:
            return await method(*arguments)

        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(call(), self._loop))

    async def watch(self, prefix: str, after: Revision) -> AsyncGenerator[Batch, None]:
        handed = asyncio.Queue[Batch | Exception | None](1)

        async def hand_over() -> None:
            try:
                async with aclosing(self._store.watch(prefix, after)) as batches:
                    async for batch in batches:
                        await handed.put(batch)
                await handed.put(None)
            except Exception as error:
                await handed.put(error)

        watching = asyncio.run_coroutine_threadsafe(hand_over(), self._loop)
        try:
            while (received := await self._call(handed.get)) is not None:
                if isinstance(received, Exception):
                    raise received
                yield received
        finally:
            watching.cancel()


class AuditedStore(StoreProxy):
    """A store that adds its commits to an entry of the audit log."""

    def __init__(self, store: Store, entry: AuditEntry) -> None:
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


class RestrictedStore(StoreProxy):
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


class VersionedStore(StoreProxy):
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


@dataclass(frozen=True, slots=True)
class Precondition:
    """An object, by the attribute of `Intent` that finds it and a name or id; and the header If-Match."""

    collection: str
    ref: str
    if_match: str


async def versioned(intent: Intent, precondition: Precondition) -> VersionedStore:
    """Return a store that follows an object's revision. Raises NotFound, Changed.

    The revision is read before the command runs, so a tag is never newer than the body that it comes with.
    """
    thing = await _found(intent, precondition)
    is_host = precondition.collection == "hosts"
    key = keys.inventory(precondition.ref) if is_host else record_key(type(thing), thing.id)
    assert key is not None
    item = (await intent.store.get([key])).items.get(key)
    revision = ABSENT if item is None else item.revision
    # A proxy that compresses the answer makes the tag weak. It still names the revision, not the bytes.
    tags = [tag.strip().removeprefix("W/").strip('"') for tag in precondition.if_match.split(",")]
    if "*" not in tags and str(revision) not in tags:
        raise changed_since(precondition.if_match)
    return VersionedStore(intent.store, KeyAt(key, revision), is_fenced="*" not in tags)


async def _found(intent: Intent, precondition: Precondition) -> Any:
    """Return the project's object, or an external network of another project by its id. Raises NotFound."""
    try:
        return await getattr(intent, precondition.collection).get(precondition.ref)
    except NotFound:
        for each in (
            await listing.external_networks(intent.store) if precondition.collection == "networks" else ()
        ):
            if each.id == precondition.ref:
                return each
        raise
