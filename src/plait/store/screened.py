"""Reading the records that hosts write about themselves, with only the believed parts of confined hosts'.

Managers check a confined host's commits, but it writes its own keys directly. Read those through this module.
`screens.py` has the rule for each kind.

A record that does not count is read as empty, so `readable` skips it. Its key and revision stay, because
they show only that its host runs.
"""

from collections.abc import AsyncGenerator, Iterable, Mapping, Sequence
from contextlib import aclosing
from typing import TYPE_CHECKING

from msgspec.structs import replace

from plait.model.cluster.grants import Confinement
from plait.model.entities import LiveHost
from plait.store import keys
from plait.store.api import Item, Reader, Snapshot, Store
from plait.store.reads import Items, read_all, readable, reported

if TYPE_CHECKING:
    from plait.store.follow import Followed

_BY_HOST = (
    *(keys.HOSTS, keys.HEALTH, keys.WRITTEN, keys.HELD, keys.epoch.prefix(), keys.accepted.prefix()),
    *(keys.STATUSES, keys.ANNOUNCED, keys.OBSERVED, keys.HOST_REPORTS, keys.CONTAINER_RECORDS),
)
"""The prefixes that the name of the writing host follows."""


def author_of(key: str) -> str:
    """Return the host that may write a key without a manager; "" if none may."""
    for prefix in _BY_HOST:
        if key.startswith(prefix):
            return key.removeprefix(prefix).partition("/")[0]
    return ""


def believed(key: str, value: bytes, confinement: Confinement | None) -> bytes:
    """Return the part of a record that counts. `confinement`: its author's, if that is confined."""
    if confinement is None:
        return value
    from plait.store.screens import screen_at  # Most clusters confine no host.

    screen = screen_at(key)
    return b"" if screen is None else screen(value, confinement)


def confinements_in(items: Items) -> dict[str, Confinement]:
    """Return the confinements among records, by host. An unreadable one grants nothing."""
    confinements = {}
    for key, item in items.items():
        if key.startswith(keys.CONFINED):
            host = key.removeprefix(keys.CONFINED)
            confinements[host] = reported(Confinement, key, item.value) or Confinement(host=host)
    return confinements


def among(items: Items) -> Items:
    """Screen records that were read together with their authors' confinements."""
    return _screened(items, confinements_in(items))


async def snapshots(store: Reader, prefixes: Sequence[str]) -> list[Snapshot]:
    """As `Reader.snapshots`."""
    *found, confined = await store.snapshots([*prefixes, keys.CONFINED])
    confinements = confinements_in(confined.items)
    return [Snapshot(one.revision, _screened(one.items, confinements)) for one in found]


async def below(store: Reader, prefix: str) -> Items:
    return (await snapshots(store, [prefix]))[0].items


async def read(store: Reader, wanted: Iterable[str]) -> Items:
    """As `read_all`."""
    wanted = list(wanted)
    authors = sorted(set(map(author_of, wanted)) - {""})
    found = among(await read_all(store, [*wanted, *map(keys.confined, authors)]))
    return {key: found[key] for key in wanted if key in found}


async def live_hosts(store: Reader) -> list[LiveHost]:
    return list(readable(LiveHost, await below(store, keys.HOSTS)))


async def follow(store: Store, prefix: str) -> "AsyncGenerator[Followed, None]":
    """As `follow.follow`. Each change is screened by the confinements of that moment. Raises StoreError."""
    from plait.store import follow as following

    def screened(key: str, value: bytes) -> bytes:
        return believed(key, value, confinements.get(author_of(key)))

    async with aclosing(following.follow(store, prefix)) as events:
        async for event in events:
            if not isinstance(event, following.Full | following.Changes):
                yield event
                continue
            confinements = confinements_in((await store.snapshot(keys.CONFINED)).items)
            if isinstance(event, following.Full):
                yield replace(event, items={key: screened(key, value) for key, value in event.items.items()})
            else:
                changes = (
                    replace(one, value=one.value and screened(one.key, one.value)) for one in event.changes
                )
                yield replace(event, changes=tuple(changes))


def _screened(items: Items, confinements: Mapping[str, Confinement]) -> Items:
    if not confinements:
        return items
    return {
        key: Item(believed(key, item.value, confinements.get(author_of(key))), item.revision)
        for key, item in items.items()
    }
