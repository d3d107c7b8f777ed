"""The store before and after a commit, with the compares that hold while it is as it was read."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Self, TypeVar

from plait.model.codec import decode
from plait.model.entities import Entity
from plait.store.api import ABSENT, Compare, Item, KeyAt, PrefixUnchanged, Reader, Snapshot
from plait.store.reads import portions, read_all

E = TypeVar("E", bound=Entity)


@dataclass(frozen=True, slots=True)
class Reading:
    """Reads each key and prefix once. `changes` hide the stored values; None: removed."""

    store: Reader
    changes: Mapping[str, bytes | None] = field(default_factory=dict)
    compares: dict[str, Compare] = field(default_factory=dict)
    _items: dict[str, Item | None] = field(default_factory=dict)
    _folders: dict[str, Snapshot] = field(default_factory=dict)

    def after(self, changes: Mapping[str, bytes | None]) -> Self:
        """Return the store with these changes. Both share their reads and compares."""
        return replace(self, changes=changes)

    async def load(self, keys: Iterable[str] = (), prefixes: Iterable[str] = ()) -> None:
        """Read ahead, in few requests."""
        unread = {key for key in keys if key not in self._items}
        self._items.update(dict.fromkeys(unread) | await read_all(self.store, unread))
        for portion in portions(sorted({*prefixes} - self._folders.keys())):
            self._folders.update(zip(portion, await self.store.snapshots(portion), strict=True))

    async def peek(self, key: str) -> bytes | None:
        """Return a value that may change before the commit."""
        await self.load([key])
        return self.changes.get(key, item.value if (item := self._items[key]) else None)

    async def value(self, key: str) -> bytes | None:
        """Return a value, and add its compare."""
        value = await self.peek(key)
        self.compares[key] = KeyAt(key, item.revision if (item := self._items[key]) else ABSENT)
        return value

    async def find(self, kind: type[E], key: str) -> E | None:
        """As `value`. Raises Invalid."""
        return None if (value := await self.value(key)) is None else decode(kind, value)

    async def peek_below(self, prefix: str) -> dict[str, bytes]:
        """Return the values below a prefix by the rest of their keys. They may change before the commit."""
        await self.load(prefixes=[prefix])
        stored = {key: item.value for key, item in self._folders[prefix].items.items()}
        return {
            key.removeprefix(prefix): value
            for key, value in {**stored, **self.changes}.items()
            if value is not None and key.startswith(prefix)
        }

    async def below(self, prefix: str) -> dict[str, bytes]:
        """As `peek_below`, and add the compare that none is added or changed."""
        values = await self.peek_below(prefix)
        self.compares[prefix] = PrefixUnchanged(prefix, self._folders[prefix].revision)
        return values
