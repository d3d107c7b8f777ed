"""Proxies that lend the server's store to one operation, and look at each of its commits.

They serve the audit log, a member's rights, and If-Match (RFC 9110, 13.1.1). The ETag of an object is the
revision of its main record.

`ConcealingStore` is the store as a token of one project sees it.
Operations work within their project, but their checks read further: another project may have an address, and
a packet's path may enter one. So these objects stay in the store, and lose what identifies them.

Rule 1: another project's object is read with its id for a name, and without its title and project.
Rule 2: these ids are removed from every value of a result and from all errors, before they are encoded.
Rule 3: external networks are public. A router is visible to its peers, and to a caller that knows its name.
"""

import asyncio
import re
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeVar, cast

import msgspec

from plait.api.access.audit import AuditEntry, edits_of
from plait.api.problems import Changed
from plait.api.rights import check_edit, check_publication
from plait.intent import Intent, NotFound
from plait.intent.external.reserved_ports import read_reserved
from plait.intent.lookup import listing
from plait.intent.lookup.names import record_key
from plait.intent.lookup.physical_networks import external_networks, find_host_uplink
from plait.model.codec import decode, encode
from plait.model.compose.applications import Application
from plait.model.entities import Subnet
from plait.model.numbers import Space
from plait.model.routing.external import Publication
from plait.model.routing.routers import Router
from plait.store import keys
from plait.store.api import (
    ABSENT,
    Batch,
    Change,
    Committed,
    Compare,
    Conflict,
    Item,
    KeyAt,
    Put,
    Revision,
    Snapshot,
    Store,
    Write,
)
from plait.store.kinds import type_at

R = TypeVar("R")
T = TypeVar("T")

CONCEALED = "(of another project)"

_ID = re.compile(r"('?)(?:others?/)?\b([0-9a-f]{8})(?:[0-9a-f]{8})?\b\1")
"""An id as messages write it. The id of a port or subnet begins with that of its network."""
_CLAIM = re.compile(rf"(?:{keys.NAMES}|{keys.TITLED})(?!rule/)([^/]+)/([^/]+)/")
"""The claim of a name or title, with kind and project. The name of a rule belongs to its group."""
_ROUTER_NAMES = f"{keys.NAMES}{Router.kind}/"
_BLANK = {"title": "", "hostname": None, "aliases": ()}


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
            if isinstance(edit.after, Publication) and (edit.changes("listeners") or edit.changes("host")):
                uplink, reserved = await find_host_uplink(self._store), await read_reserved(self._store)
                if uplink and reserved and edit.after.network == uplink.id:
                    check_publication(edit.after, reserved)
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
    if isinstance(thing, Application):
        key = keys.application(thing.id)  # One without a placement has no record, and its name for an id.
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
    if precondition.collection == "ports":
        return (await intent.lookup.ports(precondition.ref))[0]
    if precondition.collection == "applications":
        return await intent.applications.get_any(precondition.ref)
    try:
        return await getattr(intent, precondition.collection).get(precondition.ref)
    except NotFound:
        for each in (
            await listing.external_networks(intent.store) if precondition.collection == "networks" else ()
        ):
            if each.id == precondition.ref:
                return each
        raise


class ConcealingStore(StoreProxy):
    """A store that hides other projects' objects. `request`: the text of the request and its files."""

    def __init__(self, store: Store, project: str, request: str) -> None:
        super().__init__(store)
        self._project = project
        self._named = set(re.findall(r"[\w./-]+", request))
        self._visible: set[str] | None = None
        self._concealed: set[str] = set()
        self._originals: dict[Write, Write] = {}

    def conceal(self, value: T) -> T:
        """Return a value without the ids of the objects that were concealed. Raises TypeError."""
        return cast(T, self._without_ids(value)) if self._concealed else value

    def _without_ids(self, value: object) -> object:
        match value:
            case str():
                return _ID.sub(self._replacement, value)
            case None | bool() | int() | float() | bytes():
                return value
            case Mapping():
                return {self._without_ids(key): self._without_ids(each) for key, each in value.items()}
            case list():
                return [self._without_ids(each) for each in value]
            case tuple():
                return getattr(type(value), "_make", tuple)(map(self._without_ids, value))
        # An unknown type could contain an id.
        raise TypeError(f"a result has a {type(value).__name__}, which can't be concealed")

    def _replacement(self, found: re.Match[str]) -> str:
        id = found[0].strip("'").rpartition("/")[2]
        return CONCEALED if id in self._concealed or found[2] in self._concealed else found[0]

    async def snapshot(self, prefix: str) -> Snapshot:
        return await self._seen(await self._store.snapshot(prefix))

    async def snapshots(self, prefixes: Sequence[str]) -> list[Snapshot]:
        return [await self._seen(each) for each in await self._store.snapshots(prefixes)]

    async def first(self, prefix: str, count: int) -> Snapshot:
        return await self._seen(await self._store.first(prefix, count))

    async def get(self, keys: Sequence[str]) -> Snapshot:
        return await self._seen(await self._store.get(keys))

    async def watch(self, prefix: str, after: Revision) -> AsyncGenerator[Batch, None]:
        async with aclosing(self._store.watch(prefix, after)) as batches:
            async for batch in batches:
                if any(each.key.startswith((keys.EXTERNAL, keys.ASKED)) for each in batch.changes):
                    self._visible = None
                changes = [
                    Change(each.key, each.value and await self._value(each.key, each.value))
                    for each in batch.changes
                ]
                yield Batch(batch.revision, tuple(changes))

    async def commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> Committed | Conflict:
        # Plans lock routers, also those behind a peer, by writing them again as they were read.
        return await self._store.commit(compares, [self._originals.get(each, each) for each in writes])

    async def _seen(self, snapshot: Snapshot) -> Snapshot:
        items = {
            key: Item(value, item.revision)
            for key, item in snapshot.items.items()
            if (value := await self._value(key, item.value)) is not None
        }
        return Snapshot(snapshot.revision, items)

    async def _value(self, key: str, value: bytes) -> bytes | None:
        """Return a record as the project sees it; None if it does not."""
        if claim := _CLAIM.match(key):
            return value if claim[2] == self._project or value.decode() in await self._visible_ids() else None
        if key.startswith(keys.GATEWAYS) and (id := key.rpartition("/")[2]) not in await self._visible_ids():
            self._concealed.add(id)
            return id.encode()
        kind = type_at(key)
        if kind is None or not {"name", "project"} <= set(kind.__struct_fields__):
            return value
        thing: Any = decode(kind, value)
        if (
            thing.project == self._project
            or (thing.network if kind is Subnet else thing.id) in await self._visible_ids()
        ):
            return value
        self._concealed.add(thing.id)
        blank = {field: none for field, none in _BLANK.items() if field in kind.__struct_fields__}
        project = "others" if self._project == "other" else "other"
        seen = encode(msgspec.structs.replace(thing, name=thing.id, project=project, **blank))
        if kind is Router:
            self._originals[Put(key, seen)] = Put(key, value)
        return seen

    async def _visible_ids(self) -> set[str]:
        """Return the ids of external networks, and of the routers that are visible."""
        if self._visible is None:
            routers, asked, external = await self._store.snapshots([_ROUTER_NAMES, keys.ASKED, keys.EXTERNAL])
            ids = {
                key.removeprefix(_ROUTER_NAMES): item.value.decode() for key, item in routers.items.items()
            }
            own = {id for name, id in ids.items() if name.startswith(f"{self._project}/")}
            named = {id for name, id in ids.items() if name in self._named}
            pairs = (key.removeprefix(keys.ASKED).split("/") for key in asked.items)
            peers = {id for pair in pairs if own.intersection(pair) for id in pair}
            self._visible = own | named | peers | {key.rpartition("/")[2] for key in external.items}
        return self._visible
