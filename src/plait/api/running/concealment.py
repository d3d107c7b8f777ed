"""The store as a token of one project sees it.

Operations work within their project, but their checks read further: another project may have an address, and
a packet's path may enter one. So these objects stay in the store, and lose what identifies them.

Rule 1: another project's object is read with its id for a name, and without its title and project.
Rule 2: these ids are removed from every value of a result and from all errors, before they are encoded.
Rule 3: external networks are public. A router is visible to its peers, and to a caller that knows its name.
"""

import re
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import aclosing
from typing import Any, TypeVar, cast

import msgspec

from plait.api.running.stores import StoreProxy
from plait.model.codec import decode, encode
from plait.model.entities import Subnet
from plait.model.routers import Router
from plait.store import keys
from plait.store.api import (
    Batch,
    Change,
    Committed,
    Compare,
    Conflict,
    Item,
    Put,
    Revision,
    Snapshot,
    Store,
    Write,
)
from plait.store.kinds import type_at

T = TypeVar("T")

CONCEALED = "(of another project)"

_ID = re.compile(r"('?)(?:others?/)?\b([0-9a-f]{8})(?:[0-9a-f]{8})?\b\1")
"""An id as messages write it. The id of a port or subnet begins with that of its network."""
_CLAIM = re.compile(rf"(?:{keys.NAMES}|{keys.TITLED})(?!rule/)([^/]+)/([^/]+)/")
"""The claim of a name or title, with kind and project. The name of a rule belongs to its group."""
_ROUTER_NAMES = f"{keys.NAMES}{Router.kind}/"
_BLANK = {"title": "", "hostname": None, "aliases": ()}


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
