"""Reading any number of records, and decoding them.

`decode_all` and the functions that return objects raise Invalid for an unreadable record. `readable` skips
it, for callers that only report: `plait audit` names such records.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import TypeVar

from plait.model.checks import Invalid
from plait.model.codec import decode
from plait.model.entities import Endpoint, Entity, Health, LiveHost, PortStatus
from plait.store import keys
from plait.store.api import ABSENT, MAX_COMMIT_OPS, Item, KeyAt, Reader, Revision

E = TypeVar("E", bound=Entity)
T = TypeVar("T")
Items = Mapping[str, Item]

COMPACTION_TURNS = "plait/history"
"""The record of the turns at compacting etcd. It is outside of what Plait's programs watch as a whole."""


async def read_item(store: Reader, key: str) -> Item | None:
    return (await store.get([key])).items.get(key)


async def read_all(store: Reader, keys: Iterable[str]) -> dict[str, Item]:
    """Read any number of keys, in as few requests as the limit of a read allows."""
    found: dict[str, Item] = {}
    for portion in portions(list(keys)):
        found |= (await store.get(portion)).items
    return found


async def read_object(store: Reader, kind: type[E], key: str) -> tuple[E | None, KeyAt]:
    """Return the object at a key, if there is one, and the compare that holds while that is so."""
    found = (await store.get([key])).items
    return decode(kind, found[key].value) if key in found else None, as_read(found, key)


async def read_objects(store: Reader, kind: type[E], keys: Iterable[str]) -> list[E]:
    """Return the objects at those of the keys that exist, each once, in the order of the keys."""
    wanted = dict.fromkeys(keys)
    found = await read_all(store, wanted)
    return [decode(kind, found[key].value) for key in wanted if key in found]


async def read_below(store: Reader, kind: type[E], prefix: str) -> list[E]:
    """Return the objects below a prefix, which has no other records."""
    return decode_all(kind, (await store.snapshot(prefix)).items)


def decode_all(kind: type[E], items: Items) -> list[E]:
    return [decode(kind, item.value) for item in items.values()]


def with_revisions(kind: type[E], items: Items) -> list[tuple[E, Revision]]:
    return [(decode(kind, item.value), item.revision) for item in items.values()]


def readable(kind: type[E], items: Items) -> Iterator[E]:
    """Yield the records that can be decoded, except those that a host has written about another one."""
    for key, item in items.items():
        if (record := reported(kind, key, item.value)) is not None:
            yield record


def reported(kind: type[E], key: str, value: bytes | None) -> E | None:
    """As `readable`, for one record. A host may write any bytes to its own keys, and only to those."""
    with suppress(Invalid):
        if value is not None and _own_key(record := decode(kind, value)) in (None, key):
            return record
    return None


def _own_key(record: Entity) -> str | None:
    """Return the key of a record that a host writes about itself."""
    match record:
        case LiveHost():
            return keys.host(record.name)
        case Health():
            return keys.health(record.host)
        case PortStatus():
            return keys.status(record.host, record.port)
        case Endpoint():
            return keys.reach(record.network, record.port, record.host)
    return None


def below(items: Items, prefix: str) -> Items:
    return {key: item for key, item in items.items() if key.startswith(prefix)}


def as_read(items: Items, key: str) -> KeyAt:
    """Return the compare that holds while a key is as in `items`, or is still absent."""
    return KeyAt(key, items[key].revision if key in items else ABSENT)


def portions(things: Sequence[T], size: int = MAX_COMMIT_OPS) -> Iterator[Sequence[T]]:
    """Yield consecutive parts of at most `size` things; by default as many as one read or commit takes."""
    return (things[first : first + size] for first in range(0, len(things), size))
